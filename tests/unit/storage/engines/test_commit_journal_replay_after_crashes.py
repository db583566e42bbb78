"""What a start puts back from the commit journal where one crash comes after the other."""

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
    """The process is gone; what the operating system has is still there."""


def _die():
    raise Killed


def go_on_elsewhere(filesystem):
    """The next process finds what is there, and has a round of another partition."""
    with journaled(filesystem) as again:
        again.commit(again.make(OTHER), batch_of(b"not of the same partition"))


def test_a_power_cut_after_a_start_that_found_an_unsynced_round_is_no_damage():
    """A killed process leaves a record that the operating system has and the disk has not; others follow it."""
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
    """A disk whose journal ends with a document that the operating system has and the disk has not."""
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


@pytest.mark.parametrize("seed", range(10))
def test_a_power_cut_at_any_step_of_a_start_that_found_an_unsynced_round_is_no_damage(seed):
    """What is put back of it must not outlive it: its document may have its name already, and not its bytes."""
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


def test_after_a_failed_sync_of_the_journal_the_next_start_goes_on_for_good():
    """What such a sync was to write counts as written, and is not on the disk: another sync alone would not help."""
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
def test_after_a_failed_sync_while_a_file_was_to_go_the_next_start_goes_on_for_good(name, path_pattern):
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


def test_a_start_on_plain_files_puts_the_journal_back_too():
    filesystem = written()
    filesystem.remove(commit_path(2))
    with DataDirectory(filesystem, config=CONFIG, is_journaled=False) as disk:
        assert values_of(disk.open()) == values_of_rounds(3, 2)
        disk.settle()

    assert filesystem.list_names(JOURNAL) == []


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
def test_a_start_without_syncs_puts_the_journal_back_too(flush_mode):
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


def test_a_round_is_there_for_all_its_partitions_or_for_none():
    """Whatever a power cut leaves, wherever it comes."""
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
