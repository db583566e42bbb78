"""An export target commits files and progress atomically."""

import datetime as dt
import json
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path

import pyarrow as pa
import pytest
from deltalake import DeltaTable
from deltalake.exceptions import CommitFailedError
from hypothesis import given, settings
from hypothesis import strategies as st
from pyspark.sql.types import BinaryType, DateType, IntegerType, LongType, StringType, StructType, TimestampType

from exactlog.core.model.errors import DamageError, DirectoryLockedError, OutcomeUnknownError
from exactlog.errors import DeltaError
from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.delta.progress import DeltaProgress
from exactlog.pipeline.export.formats import FORMATS
from exactlog.pipeline.export.options import TableOptions
from exactlog.pipeline.export.parquet import target as parquet_export
from exactlog.pipeline.export.plan import ExportedUpTo
from exactlog.pipeline.export.table.files import write_files
from exactlog.pipeline.export.table.target import (
    ExportConflictError,
    SchemaDiffersError,
    TargetError,
    TargetRestoredError,
    new_target,
    target_location,
)
from exactlog.pipeline.locations import parse_location
from exactlog.storage.fs.sync import sync_descriptor
from tests.support import export_targets
from tests.support.archives import unpack
from tests.support.export_targets import commit, exported

PLAIN = (
    StructType()
    .add("topic", StringType())
    .add("partition", IntegerType())
    .add("offset", LongType())
    .add("timestamp", TimestampType())
    .add("delta_version", LongType())
)
ARROW = pa.schema(
    [
        ("topic", pa.string()),
        ("partition", pa.int32()),
        ("offset", pa.int64()),
        ("timestamp", pa.timestamp("us", tz="UTC")),
        ("delta_version", pa.int64()),
    ]
)
COLUMNS = ExportColumns(ARROW, PLAIN, StructType([*PLAIN.fields]).add("date", DateType()), None)
WHEN = dt.datetime(2026, 11, 27, 10, tzinfo=dt.UTC)


def write(target, first, count):
    """Write `count` rows from offset `first` as a task would, and return the files."""
    batch = pa.RecordBatch.from_pylist(
        [
            {"topic": "t", "partition": 0, "offset": offset, "timestamp": WHEN, "delta_version": 1}
            for offset in range(first, first + count)
        ],
        schema=ARROW,
    )
    return write_files([batch], target.layout())


def upto(offset, version=1):
    return {("id", 0): ExportedUpTo(offset, version)}


class Targets:
    """Opens targets of one kind, and reads their offsets."""

    def __init__(self, kind):
        self._kind = kind
        self._opened = ExitStack()

    def target(self, path, columns=COLUMNS):
        return self._opened.enter_context(closing(export_targets.Exporter(self._kind(path).target(), columns).target))

    def close(self):
        self._opened.close()

    def offsets(self, path):
        rows = self._kind(path).rows()
        return sorted(rows["offset"].to_pylist()) if rows.num_rows else []


Delta, Iceberg, Parquet = (
    partial(Targets, kind) for kind in (export_targets.Delta, export_targets.Iceberg, export_targets.Parquet)
)
local_targets = pytest.mark.parametrize("kind", ["delta", "iceberg", "parquet"], indirect=True)
tables = pytest.mark.parametrize("kind", export_targets.TABLES, indirect=True)


@pytest.fixture
def targets(kind):
    with closing(Targets(type(kind))) as found:
        yield found


@pytest.fixture
def path(request, tmp_path):
    return request.getfixturevalue("kind").address if "kind" in request.fixturenames else tmp_path / "target"


def test_new_target_has_no_rows_and_no_progress(targets, path):
    target = targets.target(path)

    assert exported(target, "id", 0) is None
    assert targets.offsets(path) == []
    target.close()


def test_rows_and_progress_persist_for_the_next_run(targets, path):
    target = targets.target(path)
    commit(target, write(target, 0, 3), upto(3, 7))
    target.close()

    again = targets.target(path)
    assert exported(again, "id", 0) == ExportedUpTo(3, 7)
    assert exported(again, "id", 1) is None
    assert exported(again, "other", 0) is None
    commit(again, write(again, 3, 2), upto(5, 9))
    again.close()
    assert targets.offsets(path) == [0, 1, 2, 3, 4]


def test_commit_without_a_version_keeps_the_previous_one(targets, path):
    target = targets.target(path)
    commit(target, write(target, 0, 1), upto(1, 7))
    commit(target, write(target, 1, 1), upto(2, None))

    assert exported(target, "id", 0) == ExportedUpTo(2, 7)
    target.close()


def test_commit_without_rows_records_its_progress(targets, path):
    """This happens when all records in the range were aborted."""
    target = targets.target(path)
    commit(target, [], upto(4, 2))
    target.close()

    again = targets.target(path)
    assert exported(again, "id", 0) == ExportedUpTo(4, 2)
    assert targets.offsets(path) == []
    again.close()


def test_uncommitted_files_are_invisible(targets, path):
    target = targets.target(path)
    commit(target, write(target, 0, 2), upto(2))
    write(target, 2, 5)

    assert targets.offsets(path) == [0, 1]
    target.close()
    again = targets.target(path)
    assert exported(again, "id", 0) == ExportedUpTo(2, 1)
    assert targets.offsets(path) == [0, 1]
    again.close()


def test_files_of_an_abandoned_attempt_are_not_committed(targets, path):
    """A task of a lost executor runs again elsewhere, possibly while the first attempt is still writing."""
    target = targets.target(path)
    write(target, 0, 3)
    commit(target, write(target, 0, 3), upto(3))
    target.close()

    assert targets.offsets(path) == [0, 1, 2]


def test_changed_columns_are_rejected(kind, targets, path):
    targets.target(path).close()
    other = ExportColumns(ARROW, PLAIN, StructType([*COLUMNS.written_type.fields]).add("extra", BinaryType()), None)
    if isinstance(kind, export_targets.Parquet):  # a Parquet target records its columns at the first commit
        target = targets.target(path)
        commit(target, write(target, 0, 1), upto(1))
        target.close()

    with pytest.raises(SchemaDiffersError):
        targets.target(path, other)
    with pytest.raises(SchemaDiffersError):
        targets.target(path, ExportColumns(ARROW, PLAIN, PLAIN, None))


@local_targets
def test_directory_with_unrelated_files_is_rejected(targets, path):
    path.mkdir()
    (path / "thesis.txt").write_text("important")

    with pytest.raises(TargetError, match=path.name):
        targets.target(path)
    assert [each.name for each in path.iterdir()] == ["thesis.txt"]


@local_targets
def test_uncreatable_directory_is_rejected(targets, tmp_path):
    (tmp_path / "file").write_text("")

    with pytest.raises(TargetError, match="create"):
        targets.target(tmp_path / "file" / "target")


# --- concurrent exports -----------------------------------------------------------------------------------------------


@tables
def test_second_of_two_concurrent_exports_changes_nothing(kind, targets, path):
    first, second = targets.target(path), targets.target(path)
    files = write(second, 0, 3)
    commit(first, write(first, 0, 3), upto(3))

    with pytest.raises(ExportConflictError):
        commit(second, files, upto(3))

    assert targets.offsets(path) == [0, 1, 2]
    assert len(kind.data_files()) == 1


@tables
def test_conflict_is_detected_after_many_other_commits(targets, path):
    first, second = targets.target(path), targets.target(path)
    commit(first, write(first, 0, 3), upto(3))
    for offset in range(5):
        commit(first, [], {("other", 0): ExportedUpTo(offset)})

    with pytest.raises(ExportConflictError):
        commit(second, write(second, 0, 3), upto(3))
    assert targets.offsets(path) == [0, 1, 2]


def test_run_overtaken_between_commits_fails(targets, path):
    """A run plans all its waves first, so progress that it sees later may come from another run."""
    target = targets.target(path)
    commit(target, write(target, 0, 3), upto(3))

    files = write(target, 3, 2)
    commit(target, write(target, 3, 4), upto(7))  # another run's commit, already visible
    with pytest.raises(ExportConflictError):
        commit(target, files, upto(5), before={("id", 0): 3})

    assert targets.offsets(path) == list(range(7))
    target.close()


@tables
def test_exports_of_different_topics_may_share_a_table(targets, path):
    first, second = targets.target(path), targets.target(path)
    commit(first, write(first, 0, 3), upto(3))
    commit(second, write(second, 10, 2), {("other", 0): ExportedUpTo(2)})

    assert targets.offsets(path) == [0, 1, 2, 10, 11]
    assert exported(targets.target(path), "id", 0) == ExportedUpTo(3, 1)


def test_concurrent_parquet_export_is_rejected(path):
    first = Parquet().target(path)

    with pytest.raises(DirectoryLockedError):
        Parquet().target(path)
    first.close()
    Parquet().target(path).close()


def test_manifest_name_detects_a_conflict_without_the_lock(path, monkeypatch):
    """A lock may have no effect on a network file system."""

    class Unlocked:
        def __init__(self, directory):
            pass

        def release(self):
            pass

    monkeypatch.setattr(parquet_export, "DirectoryLock", Unlocked)
    first = Parquet().target(path)
    second = Parquet().target(path)
    first_files = write(second, 0, 3)
    first._begin()  # opening the second target removed the first one's staging directory
    commit(first, write(first, 0, 3), upto(3))

    with pytest.raises(ExportConflictError):
        commit(second, first_files, upto(3))
    second.close()
    assert Parquet().offsets(path) == [0, 1, 2]


@pytest.mark.slow
@tables
def test_concurrent_creation_yields_one_table(kind, targets, path):
    with ThreadPoolExecutor(4) as pool:
        opened = list(pool.map(targets.target, [path] * 4))

    assert [target.version() for target in opened] == [0] * 4
    commit(opened[0], write(opened[0], 0, 3), upto(3))
    with pytest.raises(ExportConflictError):
        commit(opened[1], write(opened[1], 0, 3), upto(3))
    assert targets.offsets(path) == [0, 1, 2]
    assert not [each for each in kind.location.list_entries() if each.base_name.startswith(".")]


@pytest.mark.parametrize("kind", ["delta", export_targets.TABLES[2]], indirect=True)
def test_delta_commit_whose_response_is_lost_counts_once(targets, path, monkeypatch):
    target, send = targets.target(path), DeltaTable.create_write_transaction

    def unanswered(*arguments, **options):
        send(*arguments, **options)
        raise CommitFailedError("the version exists")

    monkeypatch.setattr(DeltaTable, "create_write_transaction", unanswered)
    commit(target, write(target, 0, 3), upto(3))

    assert (targets.offsets(path), target.version()) == ([0, 1, 2], 1)


# --- killed between any two steps ------------------------------------------------------------------------------------


@pytest.fixture
def run_killed(kind):
    """Return a function that runs an export which dies at a step, and returns its exit code."""
    command = [sys.executable, "-m", "tests.support.killed_export_program", type(kind).__name__.lower()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as program:

        def run(path, step):
            print(step, path, file=program.stdin, flush=True)
            return int(program.stdout.readline())

        yield run


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_run_killed_at_any_step_is_atomic_and_the_next_completes_it(kind, targets, run_killed):
    outcomes = []
    for at in range(1, 100):
        path = f"{kind.address}-{at}"
        died = run_killed(path, at)

        before = targets.offsets(path)
        target = targets.target(path)  # the next run
        reached = exported(target, "id", 0)
        assert reached in {ExportedUpTo(2, 1), ExportedUpTo(5, 1)}
        assert targets.offsets(path) == list(range(reached.offset))
        assert before in ([0, 1], list(range(reached.offset)))  # a reader saw only whole commits
        if reached.offset == 2:
            commit(target, write(target, 2, 3), upto(5))
        target.close()
        assert targets.offsets(path) == [0, 1, 2, 3, 4]
        if died == 0:
            break
        assert died == -signal.SIGKILL
        outcomes.append(reached.offset)
    assert died == 0
    assert {2, 5} <= set(outcomes)


@settings(max_examples=15)
@given(steps=st.lists(st.tuples(st.integers(0, 4), st.sampled_from(["done", "lost", "restart"])), max_size=6))
def test_each_row_is_exported_once_despite_failures(tmp_path_factory, steps):
    for kind in (Delta(), Parquet()):
        path = tmp_path_factory.mktemp("target") / "t"
        target = kind.target(path)
        for count, fate in steps:
            reached = exported(target, "id", 0)
            start = 0 if reached is None else reached.offset
            files = write(target, start, count)
            if fate != "lost":
                commit(target, files, upto(start + count))
            if fate == "restart":
                target.close()
                target = kind.target(path)
        reached = exported(target, "id", 0)
        target.close()
        assert kind.offsets(path) == list(range(0 if reached is None else reached.offset))


# --- recovery of a Parquet target -------------------------------------------------------------------------------------


def fail_after_link(monkeypatch, error):
    """Imitate a network file system whose response to a link is lost."""
    link = Path.hardlink_to

    def unanswered(*arguments):
        link(*arguments)
        raise error

    monkeypatch.setattr(Path, "hardlink_to", unanswered)


def test_manifest_whose_link_is_repeated_is_no_conflict(path, monkeypatch):
    with closing(Parquet().target(path)) as target:
        fail_after_link(monkeypatch, FileExistsError)
        commit(target, write(target, 0, 3), upto(3))

    assert Parquet().offsets(path) == [0, 1, 2]


def test_manifest_whose_link_fails_is_an_unknown_outcome_and_keeps_its_files(path, monkeypatch):
    with closing(Parquet().target(path)) as target:
        fail_after_link(monkeypatch, TimeoutError)
        with pytest.raises(OutcomeUnknownError):
            commit(target, write(target, 0, 3), upto(3))

    Parquet().target(path).close()
    assert Parquet().offsets(path) == [0, 1, 2]


def test_committed_batch_without_its_rename_is_completed(path, monkeypatch):
    target = Parquet().target(path)
    monkeypatch.setattr(target, "_finish", lambda manifest: (_ for _ in ()).throw(KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        commit(target, write(target, 0, 3), upto(3))
    target._lock.release()
    assert Parquet().offsets(path) == []

    again = Parquet().target(path)

    assert exported(again, "id", 0) == ExportedUpTo(3, 1)
    assert Parquet().offsets(path) == [0, 1, 2]
    again.close()
    assert sorted(each.name for each in (path / "_exactlog").iterdir()) == ["0.json", "lock"]


def test_missing_batch_directory_is_reported_as_corruption(path):
    target = Parquet().target(path)
    commit(target, write(target, 0, 3), upto(3))
    target.close()
    (path / "batch=0").rename(path.parent / "elsewhere")

    with pytest.raises(DamageError, match=r"batch=0"):
        Parquet().target(path)


@pytest.mark.parametrize("content", [b"", b"{", b'{"layout":1}', b"[]"])
def test_invalid_manifest_is_reported_as_corruption(path, content):
    target = Parquet().target(path)
    commit(target, write(target, 0, 3), upto(3))
    target.close()
    (path / "_exactlog" / "0.json").write_bytes(content)

    with pytest.raises(DamageError, match=r"0\.json"):
        Parquet().target(path)


# --- target directories -----------------------------------------------------------------------------------------------


def test_target_inside_a_log_is_rejected(tmp_path):
    (tmp_path / "catalog.db").write_bytes(b"")

    for target in (tmp_path, tmp_path / "export", tmp_path / "topic=a-part=0"):
        with pytest.raises(TargetError, match="part of the log"):
            target_location(target)
    with pytest.raises(TargetError):
        target_location("/somewhere/topic=a-part=0")


@pytest.mark.parametrize("address", ["", "dbfs:/x", "hdfs://host/x"])
def test_unsupported_address_is_rejected(address):
    for name in FORMATS:
        with pytest.raises(InvalidOptionError):
            new_target(name, address, TableOptions(), None)


def test_parquet_target_must_be_local():
    with pytest.raises(InvalidOptionError):
        new_target("parquet", "s3://bucket/x", TableOptions(), None)


def test_foreign_delta_log_is_rejected(path):
    (path / "_delta_log").mkdir(parents=True)
    (path / "_delta_log" / "00000000000000000000.json").write_text('{"version":0}\n')

    with pytest.raises(TargetError, match="Delta table"):
        Delta().target(path)


def test_reported_commit_is_synced(path, monkeypatch):
    """delta-rs syncs nothing, so the export must sync each file and directory before it reports a commit."""
    synced = []

    def noted(descriptor):
        synced.append(os.fstat(descriptor).st_ino)
        sync_descriptor(descriptor)

    monkeypatch.setattr("exactlog.pipeline.export.table.files.sync_descriptor", noted)

    target = Delta().target(path)
    (file,) = write(target, 0, 1)
    commit(target, [file], upto(1))

    folder = path / file.path
    needed = [folder, folder.parent, path, path / "_delta_log", path / "_delta_log" / "00000000000000000001.json"]
    assert [each for each in needed if each.stat().st_ino not in synced] == []
    target.close()


# --- a restored Delta table -------------------------------------------------------------------------------------------


def export_up_to(path, end):
    """Run one export of the offsets below `end`, and return the table's version."""
    target = Delta().target(path)
    done = exported(target, "id", 0)
    start = 0 if done is None else done.offset
    if start < end:
        commit(target, write(target, start, end - start), upto(end))
    return target.version()


@pytest.mark.parametrize("kept", [0, 3])
def test_export_after_a_restore_brings_the_missing_rows_once(path, kept):
    version = export_up_to(path, kept)
    export_up_to(path, 6)
    DeltaTable(path).restore(version)

    for end in (6, 6, 9):
        export_up_to(path, end)
        assert Delta().offsets(path) == list(range(end))


def test_export_after_an_undone_restore_adds_no_duplicates(path):
    first, second = export_up_to(path, 3), export_up_to(path, 6)
    DeltaTable(path).restore(first)
    DeltaTable(path).restore(second)

    export_up_to(path, 9)

    assert Delta().offsets(path) == list(range(9))


def test_restore_during_an_export_fails_that_export_and_the_next_one_resumes(path):
    version = export_up_to(path, 3)
    export_up_to(path, 6)
    running = Delta().target(path)
    DeltaTable(path).restore(version)

    with pytest.raises(DeltaError):
        commit(running, write(running, 6, 3), upto(9))
    export_up_to(path, 12)

    assert Delta().offsets(path) == list(range(12))


def test_restore_that_has_left_the_log_fails_until_the_loss_is_accepted(path):
    version = export_up_to(path, 3)
    export_up_to(path, 6)
    DeltaTable(path).restore(version)
    export_targets.Delta(path).expire_commits()

    with pytest.raises(TargetRestoredError):
        export_up_to(path, 9)
    export_targets.Exporter(export_targets.Delta(path).target(accepted_losses=["target-restored"]), COLUMNS)
    export_up_to(path, 9)

    assert Delta().offsets(path) == [0, 1, 2, 6, 7, 8]


def test_optimize_and_handled_restore_that_have_left_the_log_fail_no_export(path):
    target = Delta().target(path)
    commit(target, write(target, 0, 3), upto(3) | {("idle", 0): ExportedUpTo(7)})
    export_up_to(path, 6)
    DeltaTable(path).restore(1)
    target = Delta().target(path)
    assert exported(target, "idle", 0) == ExportedUpTo(7)
    commit(target, write(target, 3, 3), upto(6))
    DeltaTable(path).optimize.compact()
    export_targets.Delta(path).expire_commits()

    export_up_to(path, 9)

    assert (Delta().offsets(path), exported(Delta().target(path), "idle", 0)) == (list(range(9)), ExportedUpTo(7))


def test_partition_that_no_run_has_resumed_since_an_expired_restore_is_rejected(path):
    version = export_up_to(path, 3)
    export_up_to(path, 6)
    DeltaTable(path).restore(version)
    commit(Delta().target(path), [], {("other", 0): ExportedUpTo(1)})
    export_targets.Delta(path).expire_commits()

    with pytest.raises(TargetRestoredError):
        export_up_to(path, 9)


def test_export_creates_the_table_after_a_run_died_while_creating_it(path):
    (path / "_delta_log").mkdir(parents=True)

    export_up_to(path, 3)

    assert Delta().offsets(path) == [0, 1, 2]


def test_table_of_the_first_release_resumes_at_its_offset_also_after_a_restore(tmp_path):
    """The fixture holds two exports by 8c57efa, of offsets 0 to 2 and 3 to 5."""
    unpack(Path(__file__).with_name("released_delta_export.tar.gz"), tmp_path)
    path = tmp_path / "lake"
    actions = map(json.loads, (path / "_delta_log" / f"{1:020d}.json").read_text().splitlines())
    topic_id = next(action["txn"]["appId"] for action in actions if "txn" in action).split("/")[1]

    assert DeltaProgress(parse_location(path)).exported(DeltaTable(path), topic_id, 0).offset == 6
    DeltaTable(path).restore(1)
    assert DeltaProgress(parse_location(path)).exported(DeltaTable(path), topic_id, 0).offset == 3
