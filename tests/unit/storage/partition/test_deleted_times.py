"""A partition stores the greatest timestamp that it has deleted, and compares with a plain list of its records."""

import random

import pytest
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.checkpoint_comparison import find_table_difference
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header, replace_header
from exactlog.storage.partition.retention import Retention
from exactlog.storage.segments import deleted_times
from tests.support.partitions import DataDirectory, batch_of
from tests.support.transactions import TransactionalWriter


@pytest.fixture
def disk():
    with DataDirectory(config=TopicConfig(index_interval_bytes=150, segment_bytes=700)) as disk:
        yield disk


def batch_at(*times):
    return build_batch([NewRecord(b"v", timestamp_ms=time) for time in times])


def stored(partition):
    return partition.table.trimmed_timestamp, partition.table.expired_timestamp


def reopened(disk):
    disk.close_cleanly()
    disk.restart()
    return disk.open()


@pytest.mark.parametrize("scanned_max", [1, deleted_times._SCANNED_OFFSETS_MAX])
def test_trim_at_each_offset_of_rising_times_stores_the_last_deleted_one(disk, monkeypatch, scanned_max):
    monkeypatch.setattr(deleted_times, "_SCANNED_OFFSETS_MAX", scanned_max)
    partition = disk.make()
    disk.commit(partition, *(batch_at(time, time + 1, time + 2) for time in range(1, 60, 3)))

    for offset in range(1, 61):
        disk.move_log_start(partition, offset)
        assert stored(partition) == (offset, 0)


@pytest.mark.parametrize("seed", range(5))
def test_trims_of_mixed_times_store_the_greatest_deleted_one_across_restarts(disk, seed):
    draw, partition, times = random.Random(seed), disk.make(), []
    for _ in range(30):
        batch = [len(times) + draw.randint(1, 25) for _ in range(draw.randint(1, 4))]
        times += batch
        disk.commit(partition, batch_at(*batch))

    for offset in sorted(draw.sample(range(1, len(times) + 1), 12)):
        disk.move_log_start(partition, offset)
        partition = reopened(disk) if draw.random() < 0.3 else partition
        assert stored(partition) == (max(times[:offset]), 0)


def test_markers_and_aborted_records_at_the_end_of_a_trim_do_not_count(disk):
    writer = TransactionalWriter(disk, disk.make())
    writer.write(1, b"kept", timestamp_ms=100)
    writer.commit(1)
    writer.write(2, b"kept", timestamp_ms=200)
    writer.commit(2)
    writer.write(1, b"aborted", timestamp_ms=300)
    writer.in_a_round(writer.abort, 1)
    partition = reopened(disk)

    for offset in (4, 6):
        disk.move_log_start(partition, offset)
        assert stored(partition) == (200, 0)


def test_future_timestamp_is_stored_as_the_time_of_its_deletion(disk):
    partition = disk.make()
    disk.commit(partition, batch_at(disk.clock.now_ms() + 60_000))

    disk.move_log_start(partition, 1)

    assert stored(partition) == (disk.clock.now_ms(), 0)


def test_batch_without_a_largest_timestamp_counts_with_its_records(disk):
    partition, batch = disk.make(), batch_at(10, 30, 20)
    header = decode_header(batch)
    replace_header(batch, header, attributes=header.attributes, max_timestamp=-1)
    disk.commit(partition, batch, batch_at(40))

    disk.move_log_start(partition, 3)

    assert stored(partition) == (30, 0)


@pytest.mark.parametrize(
    ("retention", "expected"),
    [(Retention(ms=750), (0, 200)), (Retention(bytes_max=1), (300, 0)), (Retention(ms=850, bytes_max=1), (300, 100))],
)
def test_retention_stores_its_age_limit_apart_from_its_size_limit(disk, retention, expected):
    partition = disk.make()
    disk.commit(partition, *(batch_of(b"v" * 500, timestamp_ms=time) for time in (100, 200, 300, 400)))

    assert partition.apply_retention(retention, now_ms=1_000)
    disk.run_round()

    assert stored(partition) == stored(reopened(disk)) == expected


def test_checkpoint_of_an_older_release_may_lack_the_times_but_not_exceed_them(disk):
    partition = disk.make()
    disk.commit(partition, batch_at(10, 20))
    disk.move_log_start(partition, 1)
    replayed = partition.table.freeze()

    assert find_table_difference(replace(replayed, trimmed_timestamp=0), replayed) is None
    assert "trimmed_timestamp" in find_table_difference(replace(replayed, trimmed_timestamp=20), replayed)
