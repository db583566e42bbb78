"""Reads of the present and of a time include the records that were acknowledged before they had a version."""

import json
import shutil
import time
from datetime import datetime

import pytest

from exactlog.client import NewRecord, connect
from exactlog.core.deltalog.timestamps import format_timestamp
from exactlog.errors import VersionExpiredError
from exactlog.log import open_partition
from exactlog.log.errors import InvalidArgumentError
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.contract.positions.logs import settled
from tests.support.held_timers import hold_publications
from tests.unit.cli.test_log_repair_from import PARTITION
from tests.unit.pipeline.read.test_path_source import read as read_as_spark

pytestmark = pytest.mark.same_on_either


def moment():
    """Return a time that is clear of the neighbouring writes."""
    time.sleep(0.02)
    now_ms = time.time_ns() // 10**6
    time.sleep(0.02)
    return now_ms


@pytest.fixture
async def crashed(tmp_path, monkeypatch):
    """A killed broker's files, in which no record has a version, and the time after each step."""
    times = {}
    config = {"flush.mode": "commit", "commit.engine": "journal"}
    with monkeypatch.context() as patch, Broker(data_dir=tmp_path / "live", config=config) as broker:
        hold_publications(patch)
        broker.create_topic("orders")
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("t") as producer,
        ):
            for value, end in (("first", producer.commit), ("aborted", producer.abort), ("second", producer.commit)):
                await producer.begin()
                await producer.produce("orders", [NewRecord(value.encode())], partition=0)
                times[f"{value} open"] = moment()
                await end()
                await settled(client, ["orders"])
                times[value] = moment()
            await client.produce("orders", [NewRecord(b"plain")], partition=0)
            times["plain"] = moment()
            await producer.begin()
            await producer.produce("orders", [NewRecord(b"open")], partition=0)
            broker.kill()
            times["down"] = moment()
            shutil.copytree(tmp_path / "live", tmp_path / "data")
            patch.undo()
            broker.start()
    assert open_table(tmp_path / "data" / PARTITION).snapshot().version == 0
    return tmp_path / "data" / PARTITION, times


def offsets(path, **options):
    with open_partition(path, read_only=True) as partition:
        return [record.offset for record in partition.read(**options)]


def restart(path):
    with Broker(data_dir=path.parent):
        pass


def test_read_only_partition_includes_the_tail(crashed):
    path, _ = crashed
    assert offsets(path) == [0, 4, 6]
    assert offsets(path, isolation="read_uncommitted") == [0, 2, 4, 6, 7]
    assert offsets(path, from_offset=1, to_offset=5) == [4]
    assert offsets(path, as_of_version=0) == []


def test_read_only_partition_reads_records_that_only_the_commit_journal_has(crashed):
    path, _ = crashed
    (path / f"{0:020d}.log").write_bytes(b"")
    assert offsets(path) == [0, 4, 6]


def test_read_only_partition_without_a_tail_scans_the_commit_journal_once(crashed, monkeypatch):
    path, _ = crashed
    restart(path)
    with open_partition(path, read_only=True) as partition:
        partition.read()
        monkeypatch.delattr("exactlog.storage.offline.directory_reader.Acknowledged")
        assert [record.offset for record in partition.read()] == [0, 4, 6]


@pytest.mark.parametrize("is_restarted", [False, True])
def test_time_selects_the_records_written_by_then(run, crashed, is_restarted):
    path, times = crashed
    if is_restarted:
        restart(path)
    steps = {
        "first open": [],
        "first": [0],
        "second open": [0],
        "second": [0, 4],
        "plain": [0, 4, 6],
        "down": [0, 4, 6],
    }
    for step, expected in steps.items():
        assert offsets(path, as_of_timestamp=times[step]) == expected
        printed = run("log", "read", path, "--json", "--as-of", format_timestamp(times[step]))
        assert [row["offset"] for row in json.loads(printed.out)] == expected
        assert [row["offset"] for row in read_as_spark(path, timestamp_as_of_ms=times[step])] == expected
    assert offsets(path, as_of_timestamp=times["second open"], isolation="read_uncommitted") == [0, 2, 4]


def test_notations_of_a_time_select_the_same_records(run, crashed):
    path, times = crashed
    text = format_timestamp(times["second"])
    assert offsets(path, as_of_timestamp=text) == [0, 4]
    assert offsets(path, as_of_timestamp=datetime.fromisoformat(text)) == [0, 4]
    printed = run("log", "read", path, "--json", "--as-of", str(times["second"]))
    assert [row["offset"] for row in json.loads(printed.out)] == [0, 4]


@pytest.mark.parametrize(
    "given", [1_795_773_600, 1_795_773_600 * 10**6, 1_795_773_600 * 10**9, datetime.fromisoformat("2026-11-27 10:00")]
)
def test_table_rejects_a_time_in_another_unit_or_without_a_zone(tmp_path, given):
    with open_partition(tmp_path / PARTITION) as partition, pytest.raises(InvalidArgumentError):
        partition.read(as_of_timestamp=given)


async def test_log_read_has_the_transactions_after_an_open_one_and_skips_newer_topics(run, tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders")
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("slow") as slow,
            client.transactional_producer("quick") as quick,
        ):
            for producer in (slow, quick):
                await producer.begin()
                await producer.produce("orders", [NewRecord(b"value")], partition=0)
            await quick.commit()
            between = moment()
            await slow.commit()
        broker.create_topic("newer")
    printed = run("log", "read", tmp_path, "--json", "--as-of", format_timestamp(between))
    assert [row["offset"] for row in printed.value if row["topic"] == "orders"] == [1]
    (extent,) = PathSource(ReadOptions(path=str(tmp_path), timestamp_as_of_ms=between)).extents().values()
    assert extent.stable_offset == 0


def test_backfilled_record_is_not_visible_before_its_version(tmp_path):
    with open_partition(tmp_path / PARTITION) as partition:
        before = moment()
        partition.append([NewRecord(b"old", timestamp_ms=before - 3_600_000)])
    assert offsets(tmp_path / PARTITION, as_of_timestamp=before) == []


def test_table_api_append_counts_from_its_version_whatever_its_timestamp(tmp_path):
    with open_partition(tmp_path / PARTITION) as partition:
        before = moment()
        partition.append([NewRecord(b"late", timestamp_ms=before - 1)])
    assert offsets(tmp_path / PARTITION, as_of_timestamp=before) == []


async def test_late_record_is_not_visible_before_its_write(tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders")
        before = moment()
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            await client.produce("orders", [NewRecord(b"late", timestamp_ms=before - 1)], partition=0)
    assert offsets(tmp_path / PARTITION, as_of_timestamp=before) == []


async def test_backfilled_record_keeps_its_time_after_a_crash(tmp_path, monkeypatch):
    hold_publications(monkeypatch)
    with Broker(data_dir=tmp_path, config={"flush.mode": "commit", "commit.engine": "journal"}) as broker:
        broker.create_topic("orders")
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            await client.produce("orders", [NewRecord(b"old", timestamp_ms=moment() - 3_600_000)], partition=0)
        broker.kill()
        down = moment()
        broker.start()
    assert offsets(tmp_path / PARTITION, as_of_timestamp=down) == [0]


async def test_markers_of_a_transaction_have_one_timestamp(tmp_path):
    with Broker(data_dir=tmp_path) as broker:
        broker.create_topic("orders", partitions=50)
        async with (
            connect(f"kafka://{broker.bootstrap_servers}") as client,
            client.transactional_producer("t") as producer,
        ):
            await producer.begin()
            for partition in range(50):
                await producer.produce("orders", [NewRecord(b"a")], partition=partition)
            await producer.commit()
            await settled(client, ["orders"])
    markers = [next(open_table(path).read(1, include_control=True)) for path in tmp_path.glob("topic=orders-*")]
    assert [marker.timestamp_ms for marker in markers] == [markers[0].timestamp_ms] * 50


async def test_time_whose_records_were_compacted_away_has_expired(run, tmp_path, monkeypatch):
    hold_publications(monkeypatch)
    config = {"flush.mode": "commit", "commit.engine": "journal", "log.cleaner.enable": False}
    with Broker(data_dir=tmp_path, config=config) as broker:
        broker.create_topic("orders", config={"cleanup.policy": "compact", "segment.ms": 1})
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            for _ in range(3):
                await client.produce("orders", [NewRecord(b"value", b"key")], partition=0)
                written = moment()
        broker.kill()
        broker.start()
    assert run("log", "compact", tmp_path).code == 0
    assert offsets(tmp_path / PARTITION, as_of_timestamp=written) == [0, 1, 2]

    (tmp_path / PARTITION / f"{0:020d}.log").unlink()  # as a broker does with a replaced segment
    with pytest.raises(VersionExpiredError):
        offsets(tmp_path / PARTITION, as_of_timestamp=written)
