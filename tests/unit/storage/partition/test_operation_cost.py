"""The file operations and bytes needed to open, read and append to a partition do not grow with its age."""

import math

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.steps import run_steps
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.settings import FlushMode
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import DELTA_LOG, DIRECTORY, FIRST_MS, DataDirectory, batch_of

DIGITS = 100  # bytes of tolerance: the numbers in a longer log's commit files have one more digit


def grown(*, versions, batches_per_version=1, config=None, flush_mode=FlushMode.COMMIT, versions_keep=10):
    """Build a data directory whose partition has this many versions. The newest have no checkpoint yet."""
    disk = DataDirectory(
        CountingFilesystem(MemoryFilesystem()),
        config=config or TopicConfig(),
        flush_mode=flush_mode,
        boot_epoch=0,
        versions_keep=versions_keep,
    )
    partition = disk.make()
    for version in range(versions):
        for index in range(batches_per_version):
            number = version * batches_per_version + index
            disk.append(partition, batch_of(b"%020d" % number, timestamp_ms=FIRST_MS + number))
        disk.run_round()
        disk.publish(partition)
    return disk


def cost_of(disk, work):
    """Return the names of the file operations that `work` performs, and the number of bytes it reads."""
    disk.filesystem.clear()
    work()
    return disk.filesystem.names(), disk.filesystem.bytes_read


def cost_of_opening(disk):
    """Like `cost_of`, but without the one size lookup for each file of `_delta_log`, of which there must be few."""
    disk.restart()
    operations, bytes_read = cost_of(disk, disk.open)
    files = len(disk.filesystem.list_names(DELTA_LOG))
    assert files <= 40
    first = len(operations) - files
    assert operations[first:] == ["file_size"] * files
    return operations[:first], bytes_read


# --- opening -----------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("flush_mode", FlushMode)
def test_open_costs_the_same_with_ten_times_the_versions(flush_mode):
    costs = [cost_of_opening(grown(versions=versions, flush_mode=flush_mode)) for versions in (203, 2_003)]

    (operations, bytes_read), (operations_of_more, bytes_read_of_more) = costs
    assert operations_of_more == operations
    assert operations.count("read_file") == 5, "the checkpoint, its commit, and the three later ones"
    assert abs(bytes_read_of_more - bytes_read) <= DIGITS


@pytest.mark.slow
def test_open_with_unpublished_data_costs_the_same_with_ten_times_the_versions():
    costs = []
    for versions in (203, 2_003):
        disk = grown(versions=versions, flush_mode=FlushMode.NONE)
        partition = disk.open()
        disk.commit(partition, batch_of(b"not published"))
        costs.append(cost_of_opening(disk))

    assert costs[0][0] == costs[1][0]
    assert abs(costs[1][1] - costs[0][1]) <= DIGITS


@pytest.mark.slow
def test_table_reader_open_costs_the_same_with_ten_times_the_versions():
    costs = []
    for versions in (203, 2_003):
        disk = grown(versions=versions)
        costs.append(cost_of(disk, lambda disk=disk: TableReader(disk.filesystem, DIRECTORY)))

    assert costs[0][0] == costs[1][0]
    assert abs(costs[1][1] - costs[0][1]) <= DIGITS


def operations_of_version_lookup(**history):
    disk = grown(**history)
    table = TableReader(disk.filesystem, DIRECTORY)
    return len(cost_of(disk, lambda: table.version_at(FIRST_MS))[0])


def test_version_lookup_by_time_is_logarithmic():
    costs = [operations_of_version_lookup(versions=versions, versions_keep=versions) for versions in (128, 2_048)]

    assert costs[0] <= 2 + math.log2(128)
    assert costs[1] - costs[0] <= 4


@pytest.mark.slow
def test_version_lookup_by_time_searches_packs_without_reading_them_whole():
    assert operations_of_version_lookup(versions=2_048) <= math.log2(2_048) ** 2 / 2


# --- reading -----------------------------------------------------------------------------------------------------


def worst_read(disk, partition):
    """Return the highest operation and byte counts for fetching one batch, over a sample of offsets."""
    end = partition.high_watermark
    offsets = {0, 1, end // 3, end // 2, end - 2, end - 1, *range(0, end, max(1, end // 50))}
    return _worst(
        disk,
        lambda offset: partition.committed.read(offset, end_offset=end, bytes_max=1, at_least_one_batch=True),
        sorted(offsets),
    )


def worst_time_look_up(disk, partition):
    end = partition.high_watermark
    return _worst(
        disk,
        lambda offset: run_steps(partition.committed.find_by_time(FIRST_MS + offset, end_offset=end)),
        range(0, end, max(1, end // 50)),
    )


def _worst(disk, read, offsets):
    costs = [cost_of(disk, lambda offset=offset: read(offset)) for offset in offsets]
    return max(len(operations) for operations, _ in costs), max(bytes_read for _, bytes_read in costs)


SIZES = (1_000, 16_000)


def logs_of_both_sizes(*, reopen, config=None):
    for batches in SIZES:
        disk = grown(versions=10, batches_per_version=batches // 10, config=config)
        if reopen:
            disk.restart()
        yield disk, (disk.open())


@pytest.mark.slow
@pytest.mark.parametrize("worst", [worst_read, worst_time_look_up])
def test_lookup_in_sixteen_times_the_batches_reads_at_most_four_more_index_rows(worst, caplog):
    """After a restart the index rows are in a file, and the binary search reads one row per step."""
    (operations, bytes_read), (operations_of_more, bytes_read_of_more) = (
        worst(disk, partition) for disk, partition in logs_of_both_sizes(reopen=True)
    )

    assert operations_of_more - operations <= 2 * math.log2(SIZES[1] / SIZES[0])
    assert bytes_read_of_more - bytes_read <= 200
    assert bytes_read < 4 * 4_096
    assert "rebuilt" not in caplog.text


def test_offset_lookup_is_logarithmic_in_the_index_rows():
    for disk, partition in logs_of_both_sizes(reopen=True):
        rows = partition.segments[0].index.row_counts[0]
        operations, _ = worst_read(disk, partition)
        assert operations <= math.log2(rows) + 6


@pytest.mark.slow
@pytest.mark.parametrize("worst", [worst_read, worst_time_look_up])
def test_lookup_cost_is_constant_while_the_index_is_in_memory(worst):
    costs = []
    for batches in SIZES:
        disk = DataDirectory(CountingFilesystem(MemoryFilesystem()), checkpoint_interval=1_000)
        partition = disk.make()
        for number in range(batches):
            disk.append(partition, batch_of(b"%020d" % number, timestamp_ms=FIRST_MS + number))
        disk.run_round()
        costs.append(worst(disk, partition))

    assert costs[0] == pytest.approx(costs[1], abs=100)
    assert abs(costs[0][0] - costs[1][0]) <= 1


@pytest.mark.slow
@pytest.mark.parametrize("worst", [worst_read, worst_time_look_up])
def test_lookup_costs_no_more_in_many_segments_than_in_one(worst, caplog):
    costs = []
    for segment_bytes in (1 << 30, 20_000):
        _, (disk, partition) = logs_of_both_sizes(reopen=True, config=TopicConfig(segment_bytes=segment_bytes))
        costs.append(worst(disk, partition))

    of_one, of_many = costs
    assert len(partition.segments) > 50

    assert of_many[0] <= of_one[0] + 1  # a segment's file may have to be opened
    assert of_many[1] <= of_one[1]
    assert "rebuilt" not in caplog.text


def test_fetch_reads_little_more_than_it_returns():
    for disk, partition in logs_of_both_sizes(reopen=True):
        end = partition.high_watermark
        wanted = 40_000
        for offset in range(0, end - 600, max(1, end // 20)):
            disk.filesystem.clear()
            content = partition.committed.read(offset, end_offset=end, bytes_max=wanted, at_least_one_batch=True)
            assert wanted - 200 < len(content) <= wanted
            assert disk.filesystem.bytes_read <= wanted + 3 * 4_096


def test_append_cost_does_not_depend_on_the_version_count():
    costs = []
    for versions in (203, 2_003):
        disk = grown(versions=versions)
        disk.restart()
        partition = disk.open()
        costs.append(cost_of(disk, lambda disk=disk, partition=partition: disk.commit(partition, batch_of(b"x")))[0])

    assert costs[0] == costs[1]
    assert len(costs[0]) < 15
