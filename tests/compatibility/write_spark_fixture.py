"""Writes a stream's checkpoint and two exports, with their log: `python write_spark_fixture.py spark_1.tar.gz`.

`spark_1.tar.gz` was written by commit 8c57efa and must never be regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from confluent_kafka import Producer

from exactlog.pipeline import export_delta, export_parquet, session
from exactlog.testing import Broker


def write(folder):
    with Broker(data_dir=folder / "data") as broker, session("local[1]") as spark:
        broker.create_topic("orders", config={"retention.ms": -1})
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        producer.produce("orders", b'{"id": 1}')
        assert producer.flush(60) == 0
        where = {"bootstrap": broker.bootstrap_servers}
        writer = spark.readStream.format("exactlog").options(**where).load().writeStream.format("noop")
        writer.trigger(availableNow=True).start(checkpointLocation=str(folder / "checkpoint")).awaitTermination()
        export_delta(spark, **where, target=folder / "delta", schema="id BIGINT")
        export_parquet(spark, **where, target=folder / "parquet", schema="id BIGINT")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write(Path(temporary))
        with tarfile.open(sys.argv[1], "w:gz") as archive:
            archive.add(temporary, ".")
