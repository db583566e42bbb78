"""A checkpoint and the exports of an earlier release resume, and the exports gain a field."""

import shutil

import pytest
from confluent_kafka import Producer
from deltalake import DeltaTable

from exactlog.pipeline import export_delta, export_parquet
from exactlog.testing import Broker
from tests.peers import PROJECT

pytestmark = pytest.mark.peer


def test_released_checkpoint_and_exports_resume(spark, tmp_path):
    shutil.unpack_archive(PROJECT / "tests" / "compatibility" / "spark_1.tar.gz", tmp_path, filter="data")
    streamed = []
    with Broker(data_dir=tmp_path / "data") as broker:
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
        producer.produce("orders", b'{"id": 2, "color": "red"}')
        assert producer.flush(60) == 0
        where = {"bootstrap": broker.bootstrap_servers}

        rows = spark.readStream.format("exactlog").options(**where).load().select("offset", "row_seq")
        writer = rows.writeStream.foreachBatch(lambda batch, _: streamed.extend(map(tuple, batch.collect())))
        writer.trigger(availableNow=True).start(checkpointLocation=str(tmp_path / "checkpoint")).awaitTermination()
        export_delta(spark, **where, target=tmp_path / "delta", schema="color STRING, id BIGINT")
        export_parquet(spark, **where, target=tmp_path / "parquet", schema="infer")

    expected = [{"id": 1, "color": None}, {"id": 2, "color": "red"}]
    files = spark.read.option("mergeSchema", "true").parquet(str(tmp_path / "parquet")).toArrow()
    assert streamed == [(1, 1)]
    for table in (DeltaTable(tmp_path / "delta").to_pyarrow_table(), files):
        assert table.sort_by("offset")["value"].to_pylist() == expected
