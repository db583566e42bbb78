"""Storage guarantees of one broker on a real directory: writes, reads, recovery, concurrency and crashes."""

import errno
import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.steps import run_steps
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.engines.port import ForeignVersion, Stored, WriteFailed
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.architecture.tree import PROJECT
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import DataDirectory, batch_of, batches_of, remove_checkpoints, state_of, values_of

VERSIONS = 25


class Partition:
    """One partition in a real directory."""

    def __init__(self, root, *, node_id=1):
        self.directory = root / "topic=orders-part=0"
        self.delta_log = self.directory / "_delta_log"
        self.segment = self.directory / f"{0:020d}.log"
        self.index = self.directory / f"{0:020d}.index"
        self.filesystem = CountingFilesystem(OsFilesystem())
        self.disk = DataDirectory(
            self.filesystem, root=str(root), config=TopicConfig(index_interval_bytes=200), node_id=node_id
        )
        self.log = self.disk.make()

    def reopen(self):
        self.disk.restart()
        self.log = self.disk.open()
        return self.log

    def document(self, version):
        return json.loads(self.commit_file(version).read_bytes())

    def commit_file(self, version):
        return self.delta_log / f"{version:020d}.json"

    def size(self):
        return self.segment.stat().st_size

    def documents_read(self):
        """Return the names of the commit and checkpoint files that were read, in order."""
        return [Path(op.path).name for op in self.filesystem.operations if op.name == "read_file"]


@pytest.fixture
def partition(tmp_path):
    made = Partition(tmp_path)
    yield made
    made.disk.close()


@pytest.fixture
def filled(partition):
    partition.disk.commit(partition.log, *batches_of(VERSIONS))
    return partition


# --- writing -----------------------------------------------------------------------------------------------------


def test_data_is_synced_before_the_commit_file_that_describes_it(partition):
    partition.filesystem.clear()
    partition.disk.commit(partition.log, batch_of(b"a", b"b"))

    names = partition.filesystem.names("write_at", "sync_data", "link")
    assert names == ["write_at", "sync_data", "write_at", "link"]
    (operation,) = partition.document(1)["operations"]
    assert (operation["segment"], operation["position"]) == (f"{0:020d}.log", 0)
    assert (operation["offset_start"], operation["offset_end"]) == (0, 1)
    assert operation["size"] == partition.size()


def test_successful_append_returns_its_offset_and_a_failed_one_is_truncated(filled):
    assert filled.disk.commit(filled.log, batch_of(b"x", b"y")) == VERSIONS
    size = filled.size()

    def reject(operation):
        if operation.name == "link":
            raise OSError(errno.ENOSPC, "No space left on device")

    filled.filesystem.before = reject
    ask = filled.disk.append(filled.log, batch_of(b"refused"))
    filled.disk.run_round()
    filled.filesystem.before = lambda operation: None

    assert ask.error == ErrorCode.KAFKA_STORAGE_ERROR
    assert filled.size() == size


# --- reading -----------------------------------------------------------------------------------------------------


def test_only_committed_offsets_are_readable(filled):
    filled.disk.append(filled.log, batch_of(b"not committed"))
    ((_, write),) = filled.disk.take_round()
    filled.disk.engine._files.write_bytes(write)

    assert filled.log.table.freeze().last_offset == VERSIONS - 1
    content = filled.log.committed.read(VERSIONS, end_offset=1_000, bytes_max=1_000, at_least_one_batch=True)
    assert content == b""
    assert len(values_of(filled.log)) == VERSIONS


def test_table_reader_sees_one_snapshot_and_later_readers_never_see_less(filled):
    ends = []
    for batch in batches_of(5):
        table = TableReader(filled.filesystem, str(filled.directory))
        filled.disk.commit(filled.log, batch)
        assert len(list(table.read())) == table.snapshot().next_offset
        ends.append(table.snapshot().next_offset)

    assert ends == list(range(VERSIONS, VERSIONS + 5))


# --- recovery ----------------------------------------------------------------------------------------------------


def test_startup_reads_only_the_newest_checkpoint(filled):
    filled.disk.restart()
    filled.filesystem.clear()
    filled.disk.open()

    read = filled.documents_read()
    assert read[0] == f"{20:020d}.checkpoint.json"
    assert sum("checkpoint" in name for name in read) == 1


def test_startup_replays_the_later_commits_in_order(filled):
    filled.disk.restart()
    filled.filesystem.clear()
    filled.disk.open()

    read = filled.documents_read()
    assert read[:2] == [f"{20:020d}.checkpoint.json", f"{20:020d}.json"], "the checkpoint is checked against its commit"
    assert read[2:] == [f"{version:020d}.json" for version in range(21, VERSIONS + 1)]


def test_startup_restores_segments_origins_and_the_next_offset(filled):
    before = filled.log.table.freeze()

    after = filled.reopen().table.freeze()

    assert (after.segments, after.origins, after.next_offset) == (before.segments, before.origins, before.next_offset)
    assert after == before
    assert [(origin.origin_id, origin.last_seq) for origin in after.origins] == [(1, VERSIONS)]


@pytest.mark.parametrize("surplus", [b"\0" * 5_000, b"half a batch"])
def test_startup_truncates_data_after_the_last_committed_offset(filled, surplus):
    size = filled.size()
    for path in (filled.segment, filled.index):
        path.write_bytes(path.read_bytes() + surplus)

    reopened = filled.reopen()

    assert filled.size() == size
    assert len(values_of(reopened)) == VERSIONS
    filled.disk.commit(reopened, *batches_of(5))  # reaches the next checkpoint, which writes the pending rows
    assert filled.index.stat().st_size == 8 * reopened.segments[0].index.row_counts[0]


# --- concurrency and isolation -----------------------------------------------------------------------------------


def test_commit_never_overwrites_the_commit_file_of_another_writer(filled):
    winner = Partition(filled.directory.parent / "winner", node_id=2)
    winner.disk.commit(winner.log, *batches_of(VERSIONS + 1))
    theirs = winner.commit_file(VERSIONS + 1).read_bytes()
    filled.commit_file(VERSIONS + 1).write_bytes(theirs)

    ask = filled.disk.append(filled.log, batch_of(b"loser"))
    (outcome,) = filled.disk.run_round()

    assert isinstance(outcome, ForeignVersion)
    assert outcome.version == VERSIONS + 1
    assert (outcome.our_txn_id[:9], outcome.their_txn_id[:9]) == ("broker-1:", "broker-2:")
    assert ask.error == ErrorCode.KAFKA_STORAGE_ERROR
    assert filled.commit_file(VERSIONS + 1).read_bytes() == theirs
    winner.disk.close()


def test_repeated_commit_is_idempotent_by_its_txn_id(filled):
    ask = filled.disk.append(filled.log, batch_of(b"once"))
    round_ = filled.disk.take_round()
    writes = [write for _, write in round_]
    assert filled.disk.engine.commit(writes) == [Stored()]

    filled.disk.complete_round(round_, filled.disk.engine.commit(writes))

    assert ask.offset == VERSIONS
    assert values_of(filled.reopen()).count(b"once") == 1


def test_failed_commit_can_be_retried_without_a_duplicate(filled):
    first = filled.disk.append(filled.log, batch_of(b"again"))
    round_ = filled.disk.take_round()
    filled.disk.complete_round(round_, [WriteFailed("no room", 0)])
    assert first.error == ErrorCode.KAFKA_STORAGE_ERROR

    assert filled.disk.commit(filled.log, batch_of(b"again")) == VERSIONS
    assert values_of(filled.reopen()).count(b"again") == 1


def test_reader_snapshot_is_unaffected_by_later_commits(filled):
    table = TableReader(filled.filesystem, str(filled.directory))
    snapshot, seen = table.snapshot(), list(table.read())
    filled.disk.commit(filled.log, *batches_of(20))

    assert table.snapshot() == snapshot
    assert list(table.read()) == seen
    assert TableReader(filled.filesystem, str(filled.directory)).snapshot().version == snapshot.version + 20


# --- checkpoints, aborts and crashes -----------------------------------------------------------------------------


def test_commits_and_checkpoints_are_written_and_reload_to_the_same_state(filled):
    assert sorted(path.name for path in filled.delta_log.iterdir()) == sorted(
        [
            *(f"{version:020d}.json" for version in range(VERSIONS + 1)),
            *(f"{version:020d}.checkpoint.json" for version in (10, 20)),
        ]
    )
    before = state_of(filled.log)

    assert state_of(filled.reopen()) == before


def test_offsets_continue_correctly_after_recovery_truncates_a_batch(filled):
    filled.segment.write_bytes(filled.segment.read_bytes() + batch_of(b"of no version"))

    reopened = filled.reopen()

    assert reopened.high_watermark == VERSIONS
    assert filled.disk.commit(reopened, batch_of(b"next")) == VERSIONS
    assert values_of(reopened)[VERSIONS:] == [b"next"]


def test_data_of_a_failed_commit_is_never_visible(filled):
    filled.disk.append(filled.log, batch_of(b"aborted"))
    round_ = filled.disk.take_round()
    filled.disk.complete_round(round_, [WriteFailed("no room", 0)])

    for log in (filled.log, filled.reopen()):
        assert b"aborted" not in values_of(log)
        assert log.high_watermark == VERSIONS


def test_pending_append_is_invisible_to_all_readers(filled):
    filled.disk.append(filled.log, batch_of(b"in flight"))

    assert filled.log.committed.read(VERSIONS, end_offset=1_000, bytes_max=1_000, at_least_one_batch=True) == b""
    assert run_steps(filled.log.committed.find_by_time(0, end_offset=1_000)).offset == 0
    assert len(list(TableReader(filled.filesystem, str(filled.directory)).read())) == VERSIONS


KILLED_BETWEEN = """
import os, signal, sys
from exactlog.storage.fs.filesystem import OsFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import DataDirectory, batch_of

filesystem = CountingFilesystem(OsFilesystem())
disk = DataDirectory(filesystem, root=sys.argv[1])
log = disk.make()
disk.commit(log, *(batch_of(b"acknowledged %d" % number) for number in range(3)))

def die(operation):
    if operation.name == sys.argv[2]:
        os.kill(os.getpid(), signal.SIGKILL)

filesystem.before = die
disk.append(log, batch_of(b"never acknowledged"))
disk.run_round()
"""


@pytest.mark.parametrize("step", ["sync_data", "sync", "link"])
def test_kill_between_data_and_commit_file_leaves_no_trace(tmp_path, step):
    killed = subprocess.run(
        [sys.executable, "-c", KILLED_BETWEEN, tmp_path, step], cwd=PROJECT, timeout=60, check=False
    )
    assert killed.returncode == -signal.SIGKILL
    segment = tmp_path / "topic=orders-part=0" / f"{0:020d}.log"
    size = segment.stat().st_size
    assert b"never acknowledged" in segment.read_bytes()

    with DataDirectory(OsFilesystem(), root=str(tmp_path)) as disk:
        reopened = disk.open()

        assert values_of(reopened) == [b"acknowledged %d" % number for number in range(3)]
        assert segment.stat().st_size < size
        assert b"never acknowledged" not in segment.read_bytes()
        assert disk.commit(reopened, batch_of(b"next")) == 3


def test_state_is_rebuilt_from_commits_when_checkpoints_are_missing(filled):
    before = state_of(filled.log)
    (filled.delta_log / f"{20:020d}.checkpoint.json").unlink()
    assert state_of(filled.reopen()) == before

    remove_checkpoints(filled.filesystem, str(filled.delta_log))
    assert state_of(filled.reopen()) == before
