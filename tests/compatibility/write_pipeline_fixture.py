"""Writes a log with a loaded file and a sink's record, the position files of a checkpoint, and an upsert table.

Usage: `python -m tests.compatibility.write_pipeline_fixture pipeline_1.tar.gz`. That archive must never be regenerated.
"""

import sys
import tarfile
import tempfile
from contextlib import chdir
from datetime import date
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from exactlog.cli.main import main
from exactlog.pipeline.jobs.kafka_source_positions import checked_batch
from exactlog.pipeline.read.read_options import parse_read_options
from exactlog.pipeline.write.checkpoint_files import local_checkpoint
from exactlog.pipeline.write.sink_transaction import begin
from exactlog.pipeline.write.target_positions import TargetPositions
from exactlog.pipeline.write.task_writer import write_alone
from exactlog.pipeline.write.write_options import parse_write_options
from exactlog.testing import Broker
from tests.compatibility.write_export_fixture import COLUMNS
from tests.support.export_targets import Delta, Exporter, Record


def load(broker, *options):
    assert main(["-b", broker.bootstrap_servers, "pipeline", "load", "orders.parquet", "orders", *options]) == 0


def copy_batch(broker, number):
    """Write a row from the topic `orders` to `copy`, with the checks of a copy through Spark's Kafka source."""
    where, files = {"bootstrap": broker.bootstrap_servers}, local_checkpoint("checkpoint")
    named = {"topic": "copy", "txnAppId": "copy", "txnVersion": str(number), "txnConsecutive": "true"}
    options = parse_write_options(where | named)
    Path("checkpoint/offsets").mkdir(parents=True, exist_ok=True)
    Path(f"checkpoint/offsets/{number}").write_text('v1\n{}\n{"orders":{"0":2}}')
    with checked_batch(files, parse_read_options(where | {"topics": "orders"}), number):
        TargetPositions(files, options).check()
        write_alone(options, begin(options, options.group_id), [pa.record_batch({"value": [b"%d" % number]})])
        TargetPositions(files, options).record()


if __name__ == "__main__":
    with tarfile.open(sys.argv[1], "w:gz") as archive, tempfile.TemporaryDirectory() as folder, chdir(folder):
        prices = pa.array([Decimal("12.50")], pa.decimal128(9, 2))
        pq.write_table(pa.table({"price": prices, "day": [date(2024, 1, 15)]}), "orders.parquet")
        with Broker(data_dir=Path(folder, "data")) as running:
            for topic in ("orders", "copy"):
                running.create_topic(topic, config={"retention.ms": -1})
            load(running)
            copy_batch(running, 0)
        Exporter(Delta("upsert").target(upsert=True), COLUMNS).commit(Record(b"a", b'{"n": 1}'), Record(b"b", b"{}"))
        for name in ("orders.parquet", "data", "checkpoint", "upsert"):
            archive.add(name)
