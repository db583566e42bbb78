"""Reading a partition's directory as a versioned table, without a broker and without changing anything."""

import json
from pathlib import Path

import pytest
from msgspec import UNSET

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.commit_format import DeltaCommit, Operation, decode_commit, encode_commit
from exactlog.core.model.errors import DamageError, OffsetOutOfRangeError, VersionExpiredError, VersionUnknownError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.storage.deltalog.table_reader import TableReader, find_tables, open_table
from exactlog.storage.fs.filesystem import MemoryFilesystem, OsFilesystem
from exactlog.storage.settings import FlushMode
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    FIRST_MS,
    DataDirectory,
    batch_of,
    batches_of,
    copy_of,
    remove_checkpoints,
    replace_file,
    values_of,
)

VERSIONS = 27
CONFIG = TopicConfig(segment_bytes=700, index_interval_bytes=200)


def batch_of_version(version):
    return batch_of(*(b"%d/%d" % (version, index) for index in range(1 + version % 3)))


@pytest.fixture(scope="module")
def written():
    """A table with many versions and several segments, and the timestamp and values of each version."""
    with DataDirectory(config=CONFIG) as disk:
        partition = disk.make()
        model = [(FIRST_MS, [])]
        values = []
        for version in range(1, VERSIONS + 1):
            disk.clock.time_ms += 1_000 if version % 4 else 0  # every fourth version repeats a timestamp
            disk.commit(partition, batch_of_version(version))
            values = values_of(partition)
            model.append((disk.clock.time_ms, values))
        assert len(partition.segments) > 3
        return copy_of(disk.filesystem), model


@pytest.fixture
def filesystem(written):
    return copy_of(written[0])


@pytest.fixture
def model(written):
    return written[1]


def values(records):
    return [record.value for record in records]


# --- as of a version, as of a time -------------------------------------------------------------------------------


@pytest.mark.parametrize("checkpoints", [True, False])
def test_read_as_of_each_version_matches_the_table_at_that_version(filesystem, model, checkpoints):
    if not checkpoints:
        remove_checkpoints(filesystem)
    table = TableReader(filesystem, DIRECTORY)

    for version, (_, expected) in enumerate(model):
        assert values(table.read(as_of_version=version)) == expected
    assert values(table.read()) == model[-1][1]


def test_read_by_timestamp_uses_the_newest_version_at_or_before_it(filesystem, model):
    table = TableReader(filesystem, DIRECTORY)

    for time_ms in sorted({at + delta for at, _ in model for delta in (0, 1, 999)}):
        version = max(number for number, (at, _) in enumerate(model) if at <= time_ms)
        assert table.version_at(time_ms) == version
        assert values(table.read(as_of_timestamp=time_ms)) == model[version][1]


def test_any_offset_range_of_any_version_is_read_exactly(filesystem, model):
    table = TableReader(filesystem, DIRECTORY)
    for version in (0, 1, 13, VERSIONS):
        expected = model[version][1]
        end = len(expected)
        for start in range(0, end + 2, 3):
            for stop in (None, 0, start, start + 1, start + 7, end, end + 5):
                records = list(table.read(start, stop, as_of_version=version))
                assert values(records) == expected[start:stop]
                assert [record.offset for record in records] == list(range(len(expected)))[start:stop]


def test_time_before_creation_and_future_version_raise_typed_errors(filesystem):
    table = TableReader(filesystem, DIRECTORY)

    with pytest.raises(VersionExpiredError, match=r"oldest .*version .*\b0\b"):
        table.read(as_of_timestamp=FIRST_MS - 1)
    with pytest.raises(VersionUnknownError, match=rf"newest .*version .*\b{VERSIONS}\b") as caught:
        table.read(as_of_version=VERSIONS + 1)
    assert caught.value.newest == VERSIONS
    with pytest.raises(VersionExpiredError):
        table.read(as_of_version=-1)


def test_vacuumed_version_raises_and_names_the_oldest_version(filesystem, model):
    for version in range(8):
        filesystem.remove(f"{DELTA_LOG}/{version:020d}.json")
    table = TableReader(filesystem, DIRECTORY)

    assert table.oldest_version == 8
    with pytest.raises(VersionExpiredError, match=r"oldest .*version .*\b8\b") as caught:
        table.read(as_of_version=7)
    assert caught.value.oldest == 8
    with pytest.raises(VersionExpiredError):
        table.version_at(model[7][0] - 1)
    assert values(table.read(as_of_version=8)) == model[8][1]
    assert [commit.version for commit in table.versions()] == list(range(8, VERSIONS + 1))


def remove_oldest_segment(filesystem):
    """Simulate retention: write a version that removes the first segment and moves the log start past it."""
    last = decode_commit(filesystem.read_file(f"{DELTA_LOG}/{VERSIONS:020d}.json"), path_hint="x")
    table = TableReader(filesystem, DIRECTORY).snapshot()
    oldest = table.segments[0]
    commit = DeltaCommit(
        version=VERSIONS + 1,
        timestamp=last.commit.timestamp,
        txn_id="broker-1:1:1",
        operations=(
            Operation(
                type="remove",
                origin_id=1,
                origin_seq=0,
                offset_start=oldest.base,
                offset_end=oldest.next_offset - 1,
                segment=oldest.name,
                position=0,
                size=oldest.size,
            ),
        ),
        checkpoint_hint=False,
        end_offset=last.commit.end_offset,
        last_stable_offset=last.commit.last_stable_offset,
        log_start_offset=oldest.next_offset,
        leader_epoch=last.commit.leader_epoch,
        data_crc="00000000",
        prev_crc=last.chain_crc,
        metadata=UNSET,
    )
    replace_file(filesystem, f"{DELTA_LOG}/{VERSIONS + 1:020d}.json", encode_commit(commit).document)
    filesystem.remove(f"{DIRECTORY}/{oldest.name}")
    return oldest.next_offset


def test_deleted_records_raise_instead_of_giving_a_short_read(filesystem, model):
    log_start = remove_oldest_segment(filesystem)
    table = TableReader(filesystem, DIRECTORY)
    everything = model[-1][1]

    with pytest.raises(OffsetOutOfRangeError, match=rf"first .*offset .*\b{log_start}\b"):
        table.read(as_of_version=VERSIONS)
    assert values(table.read(log_start, as_of_version=VERSIONS)) == everything[log_start:]
    assert values(table.read()) == everything[log_start:]
    assert table.snapshot().log_start_offset == log_start


# --- listing and metadata -----------------------------------------------------------------------------------------


def test_versions_are_listed_in_either_order_with_a_limit(filesystem):
    table = TableReader(filesystem, DIRECTORY)

    assert [commit.version for commit in table.versions()] == list(range(VERSIONS + 1))
    assert [commit.version for commit in table.versions(limit=3)] == [25, 26, 27]
    assert [commit.version for commit in table.versions(limit=3, newest_first=True)] == [27, 26, 25]
    assert len(list(table.versions(limit=1_000))) == VERSIONS + 1


def test_reader_exposes_the_table_metadata(filesystem):
    table = TableReader(filesystem, f"{DIRECTORY}/")

    assert table.name == "topic=orders-part=0"
    assert (table.metadata.topic, table.metadata.partition) == ("orders", 0)
    assert table.snapshot().version == VERSIONS
    assert table.snapshot().next_offset == len(list(table.read()))


def test_empty_table_reads_as_empty():
    with DataDirectory() as disk:
        disk.make()
        table = TableReader(disk.filesystem, DIRECTORY)

        assert list(table.read()) == []
        assert table.snapshot().version == 0


def test_find_tables_returns_only_partition_directories(tmp_path):
    with DataDirectory(OsFilesystem(), root=str(tmp_path)) as disk:
        for key in (TopicPartition("b", 1), TopicPartition("b", 0), TopicPartition("a", 0)):
            disk.create(key)
    (tmp_path / "notes").mkdir()
    (tmp_path / "topic=x-part=0").write_text("a file")

    assert [path.name for path in find_tables(tmp_path)] == [
        "topic=a-part=0",
        "topic=b-part=0",
        "topic=b-part=1",
    ]


def test_open_table_accepts_a_path(tmp_path):
    with DataDirectory(OsFilesystem(), root=str(tmp_path), config=CONFIG) as disk:
        partition = disk.make()
        disk.commit(partition, *batches_of(15))

        table = open_table(Path(tmp_path) / "topic=orders-part=0")

        assert len(list(table.read())) == 15


# --- with a concurrent writer -------------------------------------------------------------------------------------


def test_reader_sees_the_versions_published_before_it_opened():
    with DataDirectory(config=CONFIG) as disk:
        partition = disk.make()
        disk.commit(partition, *batches_of(12))
        table = TableReader(disk.filesystem, DIRECTORY)
        disk.commit(partition, *batches_of(40))

        assert len(list(table.read())) == 12
        assert table.snapshot().version == 12
        assert len(list(TableReader(disk.filesystem, DIRECTORY).read())) == 52


def test_unpublished_records_are_not_visible():
    with DataDirectory(flush_mode=FlushMode.NONE) as disk:
        partition = disk.make()
        disk.commit(partition, *batches_of(3))
        disk.publish(partition)
        disk.commit(partition, *batches_of(2))

        assert len(list(TableReader(disk.filesystem, DIRECTORY).read())) == 3


def test_reading_changes_nothing_and_opens_nothing_for_writing(filesystem):
    watched = CountingFilesystem(filesystem)
    table = TableReader(watched, DIRECTORY)
    for version in range(VERSIONS + 1):
        list(table.read(as_of_version=version))
        list(table.read(5, as_of_version=version))

    assert set(watched.names()) <= {"list_names", "read_file", "open", "read_at", "size", "exists", "file_size"}


def test_open_reads_only_the_newest_checkpoint_and_later_commits(filesystem):
    watched = CountingFilesystem(filesystem)
    TableReader(watched, DIRECTORY)

    documents = [op.path.rpartition("/")[2].lstrip("0") for op in watched.operations if op.name == "read_file"]
    assert documents == ["20.checkpoint.json", *(f"{version}.json" for version in range(21, 28))]


# --- corruption ---------------------------------------------------------------------------------------------------


def test_missing_index_rows_next_to_a_broker_cause_no_warning(caplog):
    with DataDirectory() as disk:
        partition = disk.make()
        for _ in range(9):  # more bytes than a lookup scans before it builds its own index
            disk.commit(partition, batch_of(bytes(8_000)))

        records = list(TableReader(disk.filesystem, DIRECTORY).read(8))

    assert [record.offset for record in records] == [8]
    assert caplog.text == ""


def test_corrupt_checkpoint_is_skipped(filesystem, model):
    replace_file(filesystem, f"{DELTA_LOG}/{20:020d}.checkpoint.json", b"{")

    assert values(TableReader(filesystem, DIRECTORY).read()) == model[-1][1]


def test_corrupt_commit_error_names_the_file(filesystem):
    replace_file(filesystem, f"{DELTA_LOG}/{24:020d}.json", b"")

    with pytest.raises(DamageError, match=f"{24:020d}.json"):
        TableReader(filesystem, DIRECTORY)


def test_directory_without_a_table_raises():
    filesystem = MemoryFilesystem()
    filesystem.make_directories("/x")

    with pytest.raises(DamageError, match="/x/_delta_log is missing"):
        TableReader(filesystem, "/x")


@pytest.mark.parametrize("position", [20, -3])
def test_corrupt_bytes_error_names_the_segment(filesystem, position):
    table = TableReader(filesystem, DIRECTORY)
    segment = table.snapshot().segments[1]
    path = f"{DIRECTORY}/{segment.name}"
    content = bytearray(filesystem.read_file(path))
    content[position] ^= 0x10
    replace_file(filesystem, path, bytes(content))

    with pytest.raises(DamageError, match=segment.name):
        list(table.read())
    assert len(list(table.read(0, segment.base))) == segment.base


def test_truncated_segment_raises_damage_error(filesystem):
    table = TableReader(filesystem, DIRECTORY)
    segment = table.snapshot().segments[-1]
    filesystem.open(f"{DIRECTORY}/{segment.name}").truncate(segment.size - 1)

    with pytest.raises(DamageError, match=segment.name):
        list(table.read())


def test_records_round_trip_with_null_and_empty_fields():
    records = [
        NewRecord(None, key=b"k", headers=(("h", b"v"), ("n", None)), timestamp_ms=FIRST_MS),
        NewRecord(b"", key=None, timestamp_ms=FIRST_MS + 1),
        NewRecord(json.dumps({"a": 1}).encode(), key=b"", timestamp_ms=FIRST_MS + 2),
    ]
    with DataDirectory() as disk:
        disk.commit(disk.make(), build_batch(records))
        read = list(TableReader(disk.filesystem, DIRECTORY).read())

    assert [(r.value, r.key, r.headers, r.timestamp_ms) for r in read] == [
        (r.value, r.key, tuple(r.headers), r.timestamp_ms) for r in records
    ]
