"""The directory source, compared with a naive reader of the same files. These tests do not start Spark."""

import random
import re
import shutil
from itertools import pairwise
from pathlib import Path

import pytest
from msgspec.structs import astuple, replace

from exactlog.core.model.errors import (
    DamageError,
    NotFoundError,
    OffsetOutOfRangeError,
    VersionExpiredError,
    VersionUnknownError,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.batch_format import (
    ATTRIBUTES_POSITION,
    BATCH_OVERHEAD,
    CRC_POSITION,
    HEADER,
    checksum,
    decode_header,
)
from exactlog.core.record.record_encoding import encode_record
from exactlog.pipeline.read.arrow_rows import read_rows
from exactlog.pipeline.read.path_source import PathSource
from exactlog.pipeline.read.planning import plan_tasks
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Slice
from exactlog.pipeline.schema import COLUMN_NAMES, COLUMNS, arrow_schema
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.storage.fs.filesystem import OsFilesystem
from exactlog.storage.maintenance.vacuum import vacuum
from tests.support.generated_logs import CONFIG, PLACES, write_log
from tests.support.naive_reader import NaiveTable, naive_rows
from tests.support.partitions import DataDirectory, batch_of
from tests.support.spark_schemas import schema_of

ORDERS = TopicPartition("orders", 0)
FULL = arrow_schema(schema_of())
SEEDS = range(4)


@pytest.fixture(scope="module")
def logs(tmp_path_factory):
    """Generated data directories, by seed."""
    made = {}
    for seed in SEEDS:
        made[seed] = tmp_path_factory.mktemp("log")
        write_log(made[seed], seed=seed, removes=seed % 2 == 0)
    return made


def slices_of(source, **more):
    return [
        Slice(place.topic, place.partition, extent.start_offset, extent.end_offset, extent.version, first_row=0)
        for place, extent in source.extents().items()
    ]


def read(path, names=COLUMN_NAMES, *, bytes_max=1 << 30, **options):
    """Return the rows that a query would read, in the naive reader's format."""
    options = ReadOptions(path=str(path), **options)
    schema = arrow_schema(schema_of(*names))
    planned = PathSource(options, names)
    tasks = plan_tasks(planned, slices_of(planned), bytes_max=bytes_max)
    return [
        plain(row)
        for task in tasks
        for part in read_rows(PathSource(options, names), task, schema)
        for row in part.to_pylist()
    ]


def plain(row):
    if "headers" in row:
        row["headers"] = [(header["name"], header["value"]) for header in row["headers"]]
    if row.get("timestamp") is not None:
        row["timestamp"] = round(row["timestamp"].timestamp() * 1_000)
    return row


def readable_versions(table):
    """Return the versions of a partition that have lost no records to deletion."""
    oldest = table.commits[table.newest]["log_start_offset"]
    return [version for version, commit in sorted(table.commits.items()) if commit["log_start_offset"] >= oldest]


# --- against the naive reader ---------------------------------------------------------------------------------------


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("control", [False, True])
@pytest.mark.parametrize("committed", [False, True])
def test_all_columns_of_every_version_match_the_naive_reader(logs, seed, committed, control):
    isolation = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED
    for place in PLACES:
        directory = logs[seed] / f"topic={place.topic}-part={place.partition}"
        table = NaiveTable(directory)
        for version in readable_versions(table):
            found = read(directory, version_as_of=version, isolation=isolation, include_control=control)

            assert found == table.rows(version=version, committed=committed, control=control)


@pytest.mark.parametrize("seed", SEEDS)
def test_data_directory_reads_the_newest_version_of_all_partitions(logs, seed):
    assert read(logs[seed]) == naive_rows(logs[seed])
    assert read(logs[seed], topics=("payments",)) == naive_rows(logs[seed], ["payments"])


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_version_range_returns_its_added_rows_as_of_its_last_version(logs, seed):
    dice = random.Random(seed)
    table = NaiveTable(logs[seed] / "topic=orders-part=0")
    versions = readable_versions(table)
    for _ in range(30):
        first, last = sorted(dice.choices(versions, k=2))
        committed = dice.random() < 0.5
        isolation = IsolationLevel.READ_COMMITTED if committed else IsolationLevel.READ_UNCOMMITTED

        found = read(table.directory, starting_version=first, ending_version=last, isolation=isolation)
        assert found == table.rows(version=last, starting=first, committed=committed)

        found = read(table.directory, starting_version=first, isolation=isolation)
        assert found == table.rows(starting=first, committed=committed)


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", SEEDS)
def test_rows_are_independent_of_task_size_and_column_selection(logs, seed):
    dice = random.Random(seed)
    whole = naive_rows(logs[seed], control=True)
    for bytes_max in (1, 100, 700, 5_000):
        names = dice.sample(COLUMN_NAMES, dice.randint(1, 5))
        found = read(logs[seed], names, bytes_max=bytes_max, include_control=True)

        assert found == [{name: row[name] for name in names} for row in whole]
    plain_names = [column.name for column in COLUMNS if not column.is_in_records]
    assert read(logs[seed], plain_names, bytes_max=400) == [
        {name: row[name] for name in plain_names} for row in naive_rows(logs[seed])
    ]


@pytest.mark.sample(1)
@pytest.mark.parametrize("seed", [1, 3])
def test_timestamp_selects_each_partitions_records(logs, seed):
    tables = [NaiveTable(logs[seed] / f"topic={place.topic}-part={place.partition}") for place in PLACES]
    moments = {table.time_of(version) + more for table in tables for version in table.commits for more in (0, 1)}
    for moment in sorted(moments)[::7]:
        there = [table for table in tables if table.time_of(0) <= moment]

        found = read(logs[seed], timestamp_as_of_ms=moment)

        assert found == [row for table in there for row in table.rows_at(moment)]


@pytest.mark.parametrize("seed", SEEDS)
def test_first_added_returns_the_first_offset_of_a_version(logs, seed):
    table = NaiveTable(logs[seed] / "topic=orders-part=0")
    source = PathSource(ReadOptions(path=str(logs[seed])))

    for version, commit in table.commits.items():
        added = [operation["offset_start"] for operation in commit["operations"] if operation["type"] == "add"]
        assert source.first_added(ORDERS, version) == min(added, default=commit["end_offset"])


def test_compacted_batch_has_one_row_per_record_for_any_columns(tmp_path):
    content = b"".join(
        encode_record(offset_delta=delta, timestamp_delta=0, key=None, value=b"x", headers=()) for delta in (1, 4)
    )
    gapped = batch_of(b"")[:BATCH_OVERHEAD] + content
    header = replace(decode_header(gapped), batch_length=len(gapped) - 12, last_offset_delta=5, record_count=2)
    HEADER.pack_into(gapped, 0, *astuple(header))
    gapped[CRC_POSITION:ATTRIBUTES_POSITION] = checksum(gapped, 0, len(gapped)).to_bytes(4)
    with DataDirectory(OsFilesystem(), root=str(tmp_path)) as disk:
        disk.commit(disk.make(), batch_of(b"a"), gapped, batch_of(b"b"))

    rows = read(tmp_path)

    assert [row["offset"] for row in rows] == [0, 2, 5, 7]
    assert rows == naive_rows(tmp_path)
    assert read(tmp_path, ("row_seq", "offset")) == [
        {"row_seq": row["row_seq"], "offset": row["offset"]} for row in rows
    ]
    source = PathSource(ReadOptions(path=str(tmp_path)))
    (piece,) = slices_of(source)
    assert source.count_rows(piece) == 4
    assert source.count_rows(replace(piece, start_offset=3, end_offset=7)) == 1


# --- splitting --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", SEEDS)
def test_slice_is_split_at_batch_boundaries_down_to_the_limit(logs, seed):
    source = PathSource(ReadOptions(path=str(logs[seed]), isolation=IsolationLevel.READ_UNCOMMITTED))
    for piece in slices_of(source):
        table = NaiveTable(logs[seed] / f"topic={piece.topic}-part={piece.partition}")
        sizes = {batch["base_offset"]: len(batch["bytes"]) for batch in table.batches}
        for bytes_max in (1, 300, 1_000, 100_000):
            parts = source.split(piece, bytes_max=bytes_max)

            assert [part.end_offset for part in parts[:-1]] == [part.start_offset for part in parts[1:]]
            assert (parts[0].start_offset, parts[-1].end_offset) == (piece.start_offset, piece.end_offset)
            assert all(part.start_offset in sizes for part in parts[1:])
            for part in parts:
                inside = [size for offset, size in sizes.items() if part.start_offset <= offset < part.end_offset]
                assert part.size_bytes <= bytes_max or len(inside) <= 1
            for one, two in pairwise(parts):
                assert one.version == two.version == piece.version


# --- partition discovery ----------------------------------------------------------------------------------------------


def make_log(root, *places, count=3, config=CONFIG):
    """Create partitions with one record per version."""
    with DataDirectory(OsFilesystem(), root=str(root), config=config, checkpoint_interval=3) as disk:
        for place in places:
            partition = disk.make(place)
            disk.commit(partition, *(batch_of(b"%d" % number) for number in range(count)))


def test_internal_topics_are_read_only_when_named(tmp_path):
    make_log(tmp_path, ORDERS, TopicPartition("__consumer_offsets", 0), TopicPartition("__transaction_state", 0))

    assert {row["topic"] for row in read(tmp_path)} == {"orders"}
    assert {row["topic"] for row in read(tmp_path, topics=("__consumer_offsets",))} == {"__consumer_offsets"}
    assert len(read(tmp_path / "topic=__transaction_state-part=0")) == 3


def test_topic_with_a_name_too_long_for_a_directory_is_read(tmp_path):
    name = "n" * 249
    make_log(tmp_path, ORDERS, TopicPartition(name, 0))

    assert {row["topic"] for row in read(tmp_path)} == {"orders", name}
    assert {row["topic"] for row in read(tmp_path, topics=(name,))} == {name}


def test_copied_partition_is_read_under_any_directory_name(tmp_path):
    make_log(tmp_path / "data", ORDERS)
    shutil.copytree(tmp_path / "data" / "topic=orders-part=0", tmp_path / "copy")

    assert [row["topic"] for row in read(tmp_path / "copy")] == ["orders"] * 3


def test_extents_reflect_new_versions_and_added_or_removed_partitions(tmp_path):
    make_log(tmp_path, ORDERS)
    source = PathSource(ReadOptions(path=str(tmp_path)))
    assert [extent.end_offset for extent in source.extents().values()] == [3]

    with DataDirectory(OsFilesystem(), root=str(tmp_path), config=CONFIG) as disk:
        disk.commit(disk.open(ORDERS), batch_of(b"more"))
        disk.make(TopicPartition("payments", 0))

    extents = source.extents()
    assert {place: (extent.end_offset, extent.version) for place, extent in extents.items()} == {
        ORDERS: (4, 4),
        TopicPartition("payments", 0): (0, 0),
    }
    assert set(source.topic_ids) == {"orders", "payments"}
    shutil.rmtree(tmp_path / "topic=orders-part=0")
    assert list(source.extents()) == [TopicPartition("payments", 0)]


# --- errors -----------------------------------------------------------------------------------------------------------


def rejection(kind, path, **options):
    with pytest.raises(kind) as caught:
        read(path, **options)
    return str(caught.value), caught.value.hint


def test_path_without_a_log_is_rejected(tmp_path):
    message, hint = rejection(NotFoundError, tmp_path)
    assert str(tmp_path) in message
    assert "topic=NAME-part=N" in hint
    missing = tmp_path / "nowhere"
    assert re.search(f"{re.escape(str(missing))}.*No such file", rejection(NotFoundError, missing)[0])


def test_missing_topic_error_suggests_the_nearest_name(tmp_path):
    make_log(tmp_path, ORDERS)

    message, hint = rejection(NotFoundError, tmp_path, topics=("oders",))

    assert str(tmp_path) in message
    assert "topic oders" in message
    assert "orders" in hint


def test_future_version_error_names_the_partition(tmp_path):
    make_log(tmp_path, ORDERS)
    make_log(tmp_path, TopicPartition("payments", 0), count=1)

    message, hint = rejection(VersionUnknownError, tmp_path, version_as_of=2)

    assert re.match(r"topic payments, partition 0, version 2\b.* 1$", message)
    assert "timestampAsOf" in hint
    for option in ("starting_version", "ending_version"):
        assert rejection(VersionUnknownError, tmp_path, **{option: 9})[0].startswith(
            "topic orders, partition 0, version 9"
        )


def test_vacuumed_version_is_rejected(tmp_path):
    make_log(tmp_path, ORDERS, count=20)
    vacuum(OsFilesystem(), str(tmp_path / "topic=orders-part=0"), versions_keep=2)
    oldest = open_table(tmp_path / "topic=orders-part=0").oldest_version
    assert oldest > 3

    for option in ("version_as_of", "starting_version", "ending_version"):
        message, hint = rejection(VersionExpiredError, tmp_path, **{option: 3})
        assert message.startswith("topic orders, partition 0, version 3:")
        assert f"version {oldest} " in hint
    message, hint = rejection(VersionExpiredError, tmp_path, timestamp_as_of_ms=5)
    assert message.endswith("topic orders, partition 0 as of 1970-01-01T00:00:00.005Z: that time has expired")
    assert open_table(tmp_path / "topic=orders-part=0").bounds(oldest).timestamp in hint


def test_version_range_needs_the_commit_file_of_its_first_version(tmp_path):
    make_log(tmp_path, ORDERS, count=20)
    vacuum(OsFilesystem(), str(tmp_path / "topic=orders-part=0"), versions_keep=2)
    table = open_table(tmp_path / "topic=orders-part=0")
    oldest = table.oldest_version
    (tmp_path / "topic=orders-part=0" / "_delta_log" / f"{oldest:020d}.json").unlink()  # only its checkpoint remains
    assert open_table(tmp_path / "topic=orders-part=0").oldest_version == oldest

    message, hint = rejection(VersionExpiredError, tmp_path, starting_version=oldest)

    assert message.endswith(f" {oldest + 1}")
    assert f"version {oldest + 1} " in hint
    assert [row["offset"] for row in read(tmp_path, starting_version=oldest + 1)] == list(range(oldest, 20))
    assert [row["offset"] for row in read(tmp_path, version_as_of=oldest)] == list(range(oldest))


def test_delta_version_is_null_for_vacuumed_versions(tmp_path):
    make_log(tmp_path, ORDERS, count=20)
    vacuum(OsFilesystem(), str(tmp_path / "topic=orders-part=0"), versions_keep=2)
    oldest = open_table(tmp_path / "topic=orders-part=0").oldest_version

    rows = read(tmp_path, ("offset", "delta_version", "origin_id"))

    assert [row["offset"] for row in rows] == list(range(20))
    known = [row for row in rows if row["delta_version"] is not None]
    assert [row["delta_version"] for row in known] == [row["offset"] + 1 for row in known]
    assert len(known) in {20 - oldest, 21 - oldest}
    assert {row["origin_id"] for row in known} == {"1"}


def test_timestamp_before_all_partitions_is_rejected(tmp_path):
    make_log(tmp_path, ORDERS)

    message, hint = rejection(VersionExpiredError, tmp_path, timestamp_as_of_ms=5)

    assert re.search(r"topic orders, partition 0 .*not created until 2025-11-07T18:15:02.883Z$", message)
    assert "2025-11-07T18:15:02.883Z" in hint


def test_version_with_deleted_records_is_readable_only_after_the_log_start(tmp_path):
    with DataDirectory(OsFilesystem(), root=str(tmp_path), config=CONFIG) as disk:
        partition = disk.make()
        disk.commit(partition, *(batch_of(b"%d" % number) for number in range(9)))
        disk.move_log_start(partition, 4)

    message, hint = rejection(OffsetOutOfRangeError, tmp_path, version_as_of=6)
    assert re.match(r"topic orders, partition 0, offset 0 .*version 6\b.* 4\b.* 10$", message)
    assert "version 10 " in hint
    source = PathSource(ReadOptions(path=str(tmp_path), version_as_of=6))
    piece = replace(slices_of(source)[0], start_offset=4)
    assert [batch.header.base_offset for batch in source.batches(piece)] == [4, 5]


def test_corruption_error_names_the_first_unreadable_offset(tmp_path):
    make_log(tmp_path, ORDERS)
    (segment,) = (tmp_path / "topic=orders-part=0").glob("*.log")
    content = bytearray(segment.read_bytes())
    content[-1] ^= 1
    segment.write_bytes(content)

    message, hint = rejection(DamageError, tmp_path)

    assert re.match(r"topic orders, partition 0, offset 2 .*version 3\b", message)
    assert str(segment) in message
    assert re.search(rf"byte {len(content) // 3 * 2}\b.*checksum", message)
    assert "exactlog log verify" in hint


@pytest.mark.parametrize("names", [COLUMN_NAMES, ("offset",)])
def test_checksum_is_verified_even_without_record_columns(tmp_path, names):
    make_log(tmp_path, ORDERS)
    (segment,) = (tmp_path / "topic=orders-part=0").glob("*.log")
    content = bytearray(segment.read_bytes())
    content[65] ^= 1
    segment.write_bytes(content)

    with pytest.raises(DamageError, match=r"offset 0 .*version 3\b"):
        read(tmp_path, names)


def test_missing_segment_is_corruption(tmp_path):
    make_log(tmp_path, ORDERS)
    source = PathSource(ReadOptions(path=str(tmp_path)))
    pieces = slices_of(source)
    for segment in (tmp_path / "topic=orders-part=0").glob("*.log"):
        segment.unlink()

    with pytest.raises(DamageError, match=r"topic orders, partition 0, offset 0 .*version 3\b.*missing"):
        list(PathSource(ReadOptions(path=str(tmp_path))).batches(pieces[0]))


def test_corrupt_commit_file_is_named(tmp_path):
    make_log(tmp_path, ORDERS)
    path = tmp_path / "topic=orders-part=0" / "_delta_log" / f"{2:020d}.json"
    path.write_bytes(path.read_bytes()[:-5])
    for checkpoint in path.parent.glob("*.checkpoint.json"):
        checkpoint.unlink()

    assert str(path) in rejection(DamageError, tmp_path)[0]


def test_directory_missing_on_a_worker_is_reported(tmp_path):
    source = PathSource(ReadOptions(path=str(tmp_path)))

    with pytest.raises(NotFoundError) as caught:
        list(source.batches(Slice("orders", 0, 0, 3, version=3)))

    assert "topic orders, partition 0" in str(caught.value)
    assert "Mount" in caught.value.hint


def test_read_modifies_no_file_and_takes_no_lock(tmp_path):
    make_log(tmp_path, ORDERS)
    before = {path: path.stat().st_mtime_ns for path in Path(tmp_path).rglob("*")}

    read(tmp_path)

    assert {path: path.stat().st_mtime_ns for path in Path(tmp_path).rglob("*")} == before
