"""An upsert export that gets SIGKILL leaves the latest rows of a prefix of the log, and the next run completes it."""

import json
import random
import signal

import pytest
from confluent_kafka import Producer
from deltalake import DeltaTable

from exactlog.pipeline.export.delta.progress import OFFSET_ID
from exactlog.testing import Broker
from tests.peers.gate import skip_without_peer
from tests.peers.toolchain import require_tools
from tests.support.spark_programs import SparkProgram

pytestmark = [pytest.mark.peer, pytest.mark.slow, pytest.mark.xdist_group("own_spark"), pytest.mark.timeout(900)]

BATCHES, BATCH_RECORDS = 8, 50


def write_changes(root):
    """Write updates, tombstones and records without a key, and return them as (key, value) in offset order."""
    chance, records = random.Random(1), []
    with Broker(root) as broker:
        broker.create_topic("stock")
        producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "linger.ms": 1000})
        for _ in range(BATCHES):
            for _ in range(BATCH_RECORDS):
                key = None if chance.random() < 0.1 else b"%d" % chance.randrange(40)
                value = None if key and chance.random() < 0.2 else {"n": len(records)}
                producer.produce("stock", value and json.dumps(value).encode(), key=key)
                records.append((key, value))
            assert producer.flush(60) == 0
    return records


def latest_of(records):
    latest = {key or offset: (offset, key, value) for offset, (key, value) in enumerate(records)}
    return sorted(row for row in latest.values() if row[2] is not None)


def rows_and_progress(target):
    table = DeltaTable(target)
    rows = [
        (row["offset"], row["key"], row["value"])
        for row in table.to_pyarrow_dataset().to_table().sort_by("offset").to_pylist()
    ]
    actions = [json.loads(line) for path in target.glob("_delta_log/*.json") for line in path.read_text().splitlines()]
    names = {each["txn"]["appId"] for each in actions if "txn" in each}
    (name,) = (each for each in names if each.startswith(OFFSET_ID) and each.endswith("/0"))
    return rows, table.transaction_version(name)


def test_upsert_killed_around_a_merge_resumes_without_lost_or_repeated_changes(tmp_path):
    with skip_without_peer():
        require_tools("java")
    records, target, reached = write_changes(tmp_path / "data"), tmp_path / "lake", []
    arguments = {"path": str(tmp_path / "data"), "target": str(target), "bytes_per_task": 1, "bytes_per_commit": 1}

    for moment in ("before", "during", "after", None):
        order = {"kill": moment, "arguments": arguments}
        with SparkProgram("tests.support.upsert_program", order, output=tmp_path / "driver.log") as program:
            assert program.wait(300) == (-signal.SIGKILL if moment else 0), program.output.read_text()
        rows, offset = rows_and_progress(target)
        assert rows == latest_of(records[:offset]), moment
        reached.append(offset)

    assert 0 < reached[0] < reached[1] < reached[2] < reached[3] == len(records)
    DeltaTable(target).vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False, full=True)
    assert set(map(str, target.glob("*.parquet"))) == set(DeltaTable(target).file_uris())
    assert rows_and_progress(target) == (latest_of(records), len(records))
