"""A kill, power cut or disk error at any operation of a compaction leaves either the old log or the new one."""

import errno
from random import Random

import pytest

from exactlog.core.model.errors import ExactlogError
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.verify.findings import Severity
from exactlog.testing import Crashed, FailingFilesystem
from tests.support.compacted_tables import (
    COMPACT,
    committed,
    compact_at,
    everything,
    findings_of,
    newest_by_key,
)
from tests.support.generated_logs import LogWriter
from tests.support.partitions import DIRECTORY, ORDERS, ROOT, DataDirectory, copy_of, state_of

NAME = DIRECTORY.rpartition("/")[2]
KEYS_MAX = 8
"""Small enough that the compaction needs more than one pass."""


def written():
    """Build a partition with keys, producers and transactions in several segments."""
    with DataDirectory(config=COMPACT) as disk:
        writer = LogWriter(disk, disk.make(), Random(11))
        for _ in range(14):
            writer.step(removes=False)
        assert len(writer.partition.segments) >= 4
        return copy_of(disk.filesystem)


@pytest.fixture(scope="module")
def log():
    return written()


def compact(filesystem):
    return compact_at(ROOT, NAME, filesystem=filesystem, keys_max=KEYS_MAX)


def reopened(filesystem):
    """Return the partition's state after recovery."""
    epoch = TableReader(filesystem, DIRECTORY).snapshot().leader_epoch + 1
    with DataDirectory(filesystem, config=COMPACT, leader_epoch=epoch) as disk:
        return state_of(disk.open(ORDERS))


class Expectation:
    """The invariants of a log before, during and after its compaction."""

    def __init__(self, log):
        self.before = committed(ROOT, NAME, filesystem=copy_of(log))
        self.all_before = everything(ROOT, NAME, filesystem=copy_of(log))
        self.version = TableReader(log, DIRECTORY).snapshot().version
        self.producers = reopened(copy_of(log))[1]
        done = copy_of(log)
        compact(done)
        self.after = committed(ROOT, NAME, filesystem=done)
        assert len(self.after) < len(self.before)

    def check(self, left):
        """Check that only whole passes were applied, that recovery succeeds, and that a new compaction finishes."""
        found = committed(ROOT, NAME, filesystem=left)
        assert newest_by_key(found) == newest_by_key(self.before)
        assert [record for record in self.before if record in found] == found
        assert everything(ROOT, NAME, filesystem=left, as_of_version=self.version) == self.all_before
        assert damage_of(left) == []
        state = reopened(left)
        assert state[1] == self.producers
        assert committed(ROOT, NAME, filesystem=left) == found
        assert not [name for name in left.list_names(DIRECTORY) if name.startswith(".")], "temporary files are removed"
        compact(left)
        assert committed(ROOT, NAME, filesystem=left) == self.after
        assert damage_of(left) == []


def damage_of(filesystem):
    """Return the corruption that verification finds, except in index files, which are not synced."""
    found = findings_of(ROOT, NAME, filesystem=filesystem)
    return [finding for finding in found if finding.is_damage and finding.severity is not Severity.HARMLESS]


@pytest.fixture(scope="module")
def expectation(log):
    return Expectation(log)


def steps_of(log):
    filesystem = FailingFilesystem(copy_of(log))
    compact(filesystem)
    return filesystem.steps


def crashed_at(log, step):
    """Return the filesystem of a compaction that crashed at operation `step`."""
    filesystem = FailingFilesystem(copy_of(log), sector_bytes=16)
    filesystem.crash_at(step)
    with pytest.raises(Crashed):
        compact(filesystem)
    return filesystem


@pytest.mark.slow
def test_kill_at_any_operation_leaves_the_old_or_the_new_log(log, expectation):
    steps = steps_of(log)
    assert steps > 50
    for step in range(steps):
        expectation.check(crashed_at(log, step).after_kill())


@pytest.mark.slow
@pytest.mark.sample(2)
@pytest.mark.parametrize("first", range(3))
def test_power_cut_at_any_operation_leaves_the_old_or_the_new_log(log, expectation, first):
    for step in range(first, steps_of(log), 3):
        chance = None if step % 2 else Random(step)
        expectation.check(crashed_at(log, step).after_power_cut(chance))


def rejection_of(filesystem):
    """Run a compaction and return its error, or None if it succeeded."""
    try:
        compact(filesystem)
    except (ExactlogError, OSError) as error:
        return error
    return None


def test_full_disk_leaves_the_old_or_the_new_log(log, expectation):
    needed = 0
    for room in range(0, 5_000, 490):
        filesystem = FailingFilesystem(copy_of(log))
        filesystem.capacity_bytes = filesystem.used_bytes + room
        rejection = rejection_of(filesystem)
        if rejection is not None:
            is_at_opening = isinstance(rejection, OSError) and rejection.errno == errno.ENOSPC
            assert is_at_opening or (rejection.hint and rejection.retryable)
            needed = room
        filesystem.capacity_bytes = None
        expectation.check(filesystem.after_kill())
    assert needed > 500


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["sync", "sync_data", "sync_directory"])
def test_failed_sync_leaves_the_old_or_the_new_log(log, expectation, operation):
    for number in range(100):
        filesystem = FailingFilesystem(copy_of(log))
        filesystem.fail(operation, after=number, times=1)
        if rejection_of(filesystem) is None:
            break
        expectation.check(filesystem.after_power_cut())
    assert 3 < number < 99


def test_compaction_ignores_the_leftovers_of_a_crashed_one(log, expectation):
    filesystem = crashed_at(log, steps_of(log) // 2).after_kill()
    assert isinstance(filesystem, MemoryFilesystem)
    compact(filesystem)
    assert committed(ROOT, NAME, filesystem=filesystem) == expectation.after
