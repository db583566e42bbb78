"""Commit journal replay after a sequence of crashes or failed syncs."""

from contextlib import suppress
from random import Random

import pytest

from exactlog.core.model.ids import TopicPartition
from exactlog.storage.engines.port import Stored, SyncFailed
from exactlog.storage.fault_points import JOURNAL_AFTER_WRITE
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.settings import FlushMode
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from exactlog.testing.fs.ordered_failures import Crashed
from tests.support.journaled_partitions import (
    CONFIG,
    commit_path,
    journaled,
    opened_values,
    published,
    values,
    values_of_rounds,
    written,
)
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    JOURNAL,
    DataDirectory,
    batch_of,
    batches_of,
    sequenced,
    values_of,
)

OTHER = TopicPartition("another", 0)


class Killed(BaseException):
    """A simulated kill of the process. The operating system's page cache survives."""


def _die():
    raise Killed


def go_on_elsewhere(filesystem):
    """Restart on the same file system, and commit a batch to another partition."""
    with journaled(filesystem) as again:
        again.commit(again.make(OTHER), batch_of(b"not of the same partition"))


def test_power_cut_after_replaying_an_unsynced_record_is_not_corruption():
    """The killed process leaves a record that is only in the page cache, and the next process writes after it."""
    filesystem = FailingFilesystem()
    disk = journaled(filesystem)
    partition = disk.make()
    disk.commit(partition, batch_of(b"first"))
    disk.append(partition, batch_of(b"killed on its way"))
    JOURNAL_AFTER_WRITE.arm(_die)
    with pytest.raises(Killed):
        disk.run_round()
    disk.close()

    go_on_elsewhere(filesystem)

    assert opened_values(filesystem.after_power_cut())[:1] == [b"first"]


def left_by_a_kill_before_a_document_was_synced():
    """Return a file system whose commit journal ends with a commit file that is only in the page cache."""
    filesystem = FailingFilesystem(sector_bytes=64)
    disk = journaled(filesystem)
    partition = disk.make()
    published(disk, partition, batch_of(b"first"))
    disk.commit(partition, batch_of(b"second"))
    JOURNAL_AFTER_WRITE.arm(_die)
    with pytest.raises(Killed):
        disk.publish(partition)
    disk.close()
    return filesystem


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", range(10))
def test_power_cut_at_any_step_of_replaying_an_unsynced_record_is_not_corruption(seed):
    """The record must be durable before it is replayed, or a commit file could keep its name and lose its bytes."""
    for step in range(1_000):
        filesystem = left_by_a_kill_before_a_document_was_synced()
        filesystem.crash_at(step)
        try:
            with journaled(filesystem) as again:
                again.open()
        except Crashed:
            assert opened_values(filesystem.after_power_cut(Random(seed))) == [b"first", b"second"]
        else:
            break
    assert step > 3


def test_restart_after_a_failed_commit_journal_sync_makes_the_record_durable():
    """After a failed sync the pages count as clean without being on disk, so another sync alone would not help."""
    filesystem = FailingFilesystem()
    disk = journaled(filesystem)
    partition = disk.make()
    disk.commit(partition, batch_of(b"first"))
    disk.append(partition, batch_of(b"whose sync failed"))
    filesystem.fail("sync_data", path_pattern=f"{JOURNAL}/*")
    assert isinstance(disk.run_round()[0], SyncFailed)
    disk.close()

    go_on_elsewhere(filesystem)

    assert opened_values(filesystem.after_power_cut()) == [b"first", b"whose sync failed"]


@pytest.mark.parametrize(("name", "path_pattern"), [("sync", f"{DELTA_LOG}/*"), ("sync_data", f"{DIRECTORY}/*.log")])
def test_restart_after_a_failed_sync_during_cleanup_makes_the_data_durable(name, path_pattern):
    filesystem = FailingFilesystem()
    disk = journaled(filesystem)
    published(disk, disk.make(), *batches_of(2))
    filesystem.fail(name, path_pattern=path_pattern)
    with pytest.raises(SyncFailedError):
        disk.settle()
    disk.close()

    with journaled(filesystem) as again:
        again.open()
        again.settle()
    assert f"{1:020d}" not in "".join(filesystem.list_names(JOURNAL))

    assert opened_values(filesystem.after_power_cut()) == values(2)


def test_startup_with_the_files_engine_replays_the_commit_journal():
    filesystem = written()
    filesystem.remove(commit_path(2))
    with DataDirectory(filesystem, config=CONFIG, is_journaled=False) as disk:
        assert values_of(disk.open()) == values_of_rounds(3, 2)
        disk.settle()

    assert filesystem.list_names(JOURNAL) == []


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
def test_startup_in_an_unsynced_flush_mode_replays_the_commit_journal(flush_mode):
    filesystem = FailingFilesystem()
    written(filesystem)
    content = filesystem.after_power_cut()
    with DataDirectory(content, config=CONFIG, flush_mode=flush_mode) as disk:
        partition = disk.open()
        assert values_of(partition) == values_of_rounds(3, 2)
        disk.commit(partition, batch_of(b"not synced"))
        disk.publish(partition)

    with DataDirectory(content, config=CONFIG, flush_mode=flush_mode) as disk:
        assert values_of(disk.open())[:5] == values_of_rounds(3, 2)


def test_group_commit_is_atomic_across_partitions_after_a_crash_at_any_step():
    keys = [TopicPartition("orders", index) for index in range(3)]
    for step in range(1_000):
        filesystem = FailingFilesystem(sector_bytes=64)
        disk = journaled(filesystem)
        partitions = [disk.make(key) for key in keys]
        told = 0
        filesystem.crash_at(step)
        with suppress(Crashed):
            for number in range(3):
                for partition in partitions:
                    disk.append(partition, sequenced(1, number, b"%d" % number))
                assert disk.run_round() == [Stored()] * 3
                told = number + 1
        disk.close()
        for content in (filesystem.after_kill(), filesystem.after_power_cut(Random(step))):
            with journaled(content) as again:
                ends = {again.open(key).high_watermark for key in keys}
            assert len(ends) == 1
            assert told <= ends.pop() <= told + 1
        if told == 3:
            break
    assert step > 20
