"""Runs one job of `test_gigabytes.py` in a new session, whose memory settings are the defaults."""

import os
import sys
from pathlib import Path
from typing import NamedTuple

from pyspark.sql import SparkSession
from pyspark.sql.functions import udf

from exactlog import pipeline
from exactlog.pipeline.write.recent_batches import SMALL_BATCHES_MIN

PARTITIONS = 8
_SCHEMA = "id BIGINT, note STRING"


class Shape(NamedTuple):
    """A gigabyte of rows. Each has an id, and a note that repeats the id. The last fifth updates earlier keys."""

    slots: int
    row_bytes: int

    @property
    def count(self):
        return 10**9 // self.row_bytes

    @property
    def key_count(self):
        return self.count * 4 // 5

    def note(self, number):
        return f"{number:010}" * (self.row_bytes // 10)


class Jobs:
    """Each job reads the topic `source` or `journals`, or generates the same rows. It writes to `target`."""

    def __init__(self, spark, shape, *, source, target):
        self._spark = spark
        self._shape = shape
        self._source = source
        self._target = target
        self._sink = {"bootstrap": target, "topic": "target", "txn_app_id": "job", "compression": "lz4"}

    def write(self):
        pipeline.write_exactly_once(self._records(), **self._sink, txn_version=1)

    def ordered_write(self):
        rows = self._rows().selectExpr("*", "id div 1000 AS day")
        pipeline.write_exactly_once(rows, **self._sink, txn_version=1, key_column="id", order_by=["day"])

    def burst(self):
        def write(_, number):
            rows = self._records().where(f"{number} = {SMALL_BATCHES_MIN}")
            pipeline.write_exactly_once(rows, **self._sink, txn_version=number)

        Path("ticks").mkdir()
        for number in range(SMALL_BATCHES_MIN + 1):
            Path("ticks", str(number)).write_text("tick")
        self._stream(self._spark.readStream.option("maxFilesPerTrigger", 1).text("ticks"), write)

    def stream(self):
        records = self._spark.readStream.format("exactlog").load(bootstrap=self._source, topics="source")
        self._stream(records.select("key", "value"), pipeline.exactly_once_sink(**self._sink))

    def ported_write(self):
        records = self._spark.read.format("exactlog").load(bootstrap=self._source, subscribe="source")
        writer = records.select("key", "value").write.format("exactlog").mode("append")
        writer.save(bootstrap=self._target, topic="target", compression="lz4")

    def plain_write(self):
        """Write two gigabytes that do not shrink much: the rows, each with a header of as many random bytes."""
        size = self._shape.row_bytes
        rows = self._records().withColumn("noise", udf(lambda: os.urandom(size), "binary", useArrow=False)())
        rows = rows.selectExpr("key", "value", "array(named_struct('name', 'noise', 'value', noise)) AS headers")
        rows.write.format("exactlog").mode("append").save(bootstrap=self._target, topic="target")

    def copy(self):
        names = {"topics": ["source"], "target_topic": "target", "txn_app_id": "job", "checkpoint": "checkpoint"}
        pipeline.copy_topics(self._spark, bootstrap=self._source, to=self._target, **names)

    def load(self):
        target = {"bootstrap": self._target, "topic": "target", "compression": "lz4"}
        pipeline.load_files(self._spark, "files", key_field="id", **target)

    def export(self, **arguments):
        source = {"bootstrap": self._source, "topics": ["source"], "schema": _SCHEMA, "flatten": True}
        pipeline.export_delta(self._spark, **source, target="target", **arguments)

    def transform(self):
        self.export(transform=lambda rows: rows.select("id", "note"))

    def upsert(self):
        self.export(upsert=True)

    def journals(self):
        store = f"sqlite:{Path('store.db').absolute()}"
        source = {"bootstrap": self._source, "topics": ["journals"]}
        pipeline.replicate_journals(self._spark, **source, store=store, checkpoint="checkpoint")
        pipeline.export_journals(self._spark, store=store, target="target")

    def _rows(self):
        note = f"repeat(lpad(id, 10, '0'), {self._shape.row_bytes // 10}) AS note"
        return self._spark.range(0, self._shape.count, 1, self._shape.slots).selectExpr("id", note)

    def _records(self):
        value = """concat('{"id":', id, ',"note":"', note, '"}') AS value"""
        return self._rows().selectExpr(f"string(id % {self._shape.key_count}) AS key", value)

    def _stream(self, rows, write):
        writer = rows.writeStream.foreachBatch(write).trigger(availableNow=True)
        writer.start(checkpointLocation="checkpoint").awaitTermination()


def main():
    job, kind, folder, source, target, *numbers = sys.argv[1:]
    shape = Shape(*map(int, numbers))
    os.chdir(folder)
    if kind == "plain":
        os.environ.update(PYSPARK_PYTHON=sys.executable, SPARK_LOCAL_IP="127.0.0.1")
        spark = SparkSession.builder.master("local[2]").config("spark.ui.enabled", "false").getOrCreate()
    else:
        spark = pipeline.session(f"local[{shape.slots}]")
    with spark:
        getattr(Jobs(spark, shape, source=source, target=target), job)()


if __name__ == "__main__":
    main()
