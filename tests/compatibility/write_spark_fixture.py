"""Writes a stream's checkpoint, exports and a sink's state, with their log: `python write_spark_fixture.py ARCHIVE`.

`spark_2.tar.gz` was written by commit af7164c. `spark_1.tar.gz` was written by commit 8c57efa, and has no upsert and no
sink state. Neither must ever be regenerated.
"""

import sys
import tarfile
import tempfile
from pathlib import Path

from confluent_kafka import Producer

from exactlog.pipeline import export_delta, export_parquet, session, write_exactly_once
from exactlog.testing import Broker


def write(folder):
    with Broker(data_dir=folder / "data") as broker, session("local[1]") as spark:
        broker.create_topic("orders", config={"retention.ms": -1})
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        producer.produce("orders", b'{"id": 1}', key="a")
        assert producer.flush(60) == 0
        where = {"bootstrap": broker.bootstrap_servers}
        writer = spark.readStream.format("exactlog").options(**where).load().writeStream.format("noop")
        writer.trigger(availableNow=True).start(checkpointLocation=str(folder / "checkpoint")).awaitTermination()
        export_delta(spark, **where, target=folder / "delta", schema="id BIGINT")
        export_parquet(spark, **where, target=folder / "parquet", schema="id BIGINT")
        export_delta(spark, **where, target=folder / "upsert", schema="id BIGINT", upsert=True)
        broker.create_topic("totals", config={"retention.ms": -1})
        totals = spark.sql("SELECT 'first' AS value")
        write_exactly_once(totals, **where, topic="totals", txn_app_id="nightly", txn_version=1)


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        write(Path(temporary))
        with tarfile.open(sys.argv[1], "w:gz") as archive:
            archive.add(temporary, ".")
