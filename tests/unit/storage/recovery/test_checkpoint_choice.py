"""The choice of the checkpoint for recovery, and when its bytes are checked."""

import re

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.model.errors import DamageError
from exactlog.core.record.batch_format import iter_headers
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.settings import FlushMode
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.partitions import (
    DELTA_LOG,
    DIRECTORY,
    DataDirectory,
    copy_of,
    replace_file,
    sequenced,
    state_of,
    values_of,
)

LOOSE_MODES = [FlushMode.INTERVAL, FlushMode.NONE]
SEGMENT = f"{DIRECTORY}/{0:020d}.log"
VALUES = [b"%04d" % number for number in range(7)]
SETTINGS = {"checkpoint_interval": 3}  # the newest checkpoint is of version 6, and version 7 follows it


def filled(flush_mode, filesystem=None, **settings):
    """Return a data directory whose partition has one version per value."""
    disk = DataDirectory(filesystem, flush_mode=flush_mode, **SETTINGS, **settings)
    partition = disk.make()
    for number, value in enumerate(VALUES):
        disk.commit(partition, sequenced(7, number, value))
        disk.publish(partition)
    return disk


def spoil(filesystem, position, content):
    filesystem.open(SEGMENT).write_at((content,), position)


def content_of_segment(filesystem):
    return filesystem.read_file(SEGMENT) if filesystem.exists(SEGMENT) else b""


def sizes_of_batches(filesystem):
    return [header.size_bytes for _, header in iter_headers(content_of_segment(filesystem))]


def bytes_read_of_segment(filesystem):
    return sum(operation.size for operation in filesystem.operations if operation.path == SEGMENT)


# --- checkpointed bytes lost in a power cut -----------------------------------------------------------------------


@pytest.mark.parametrize("flush_mode", LOOSE_MODES)
@pytest.mark.parametrize("batch", [0, 3, 5])
def test_checkpoint_with_torn_bytes_is_skipped_after_a_power_cut(flush_mode, batch, caplog):
    disk = filled(flush_mode)
    sizes = sizes_of_batches(disk.filesystem)
    spoil(disk.filesystem, sum(sizes[:batch]) + 20, bytes(16))
    disk.restart(leader_epoch=1, boot_epoch=1)

    partition = disk.open()

    assert values_of(partition) == VALUES[:batch]
    assert "skipping checkpoint 6" in caplog.text
    assert SEGMENT in caplog.text
    assert f"dropping versions {batch + 1} to 7" in caplog.text
    assert disk.commit(partition, sequenced(7, batch, VALUES[batch])) == batch


@pytest.mark.sample(1)
@pytest.mark.parametrize("flush_mode", LOOSE_MODES)
def test_bytes_changed_by_a_power_cut_are_never_served(flush_mode):
    """This includes the base offsets and leader epochs, which no batch CRC covers."""
    written = filled(flush_mode)
    sizes = sizes_of_batches(written.filesystem)
    whole = state_of(written.open())
    for position in range(sum(sizes)):
        for bit in (0x01, 0x80):
            files = copy_of(written.filesystem)
            (before,) = files.open(SEGMENT).read_at(1, position)
            spoil(files, position, bytes([before ^ bit]))
            with DataDirectory(files, flush_mode=flush_mode, **SETTINGS) as disk:
                partition = disk.open()
                found = values_of(partition)
                headers = [header for _, header in iter_headers(content_of_segment(files))]
                assert [header.leader_epoch for header in headers] == [0] * len(found)
                batch = next(number for number in range(len(sizes)) if position < sum(sizes[: number + 1]))
                assert found == VALUES[:batch], (position, bit)
                assert state_of(partition) != whole


@pytest.mark.parametrize("flush_mode", LOOSE_MODES)
def test_restart_after_a_kill_does_not_read_checkpointed_bytes(flush_mode):
    read = {}
    for boot_epoch in (0, 1, None):
        filesystem = CountingFilesystem(MemoryFilesystem())
        disk = filled(flush_mode, filesystem)
        disk.restart(leader_epoch=1, boot_epoch=boot_epoch)
        filesystem.clear()
        assert values_of(disk.open()) == VALUES
        read[boot_epoch] = filesystem.bytes_read

    size = sum(sizes_of_batches(filesystem))
    assert read[1] == read[None]
    assert read[1] - read[0] >= size * 6 // 7


def test_synced_checkpointed_bytes_are_not_read():
    read = {}
    for boot_epoch in (0, None):
        filesystem = CountingFilesystem(MemoryFilesystem())
        disk = filled(FlushMode.COMMIT, filesystem)
        disk.restart(leader_epoch=1, boot_epoch=boot_epoch)
        filesystem.clear()
        disk.open()
        read[boot_epoch] = filesystem.bytes_read

    assert read[0] == read[None]


@pytest.mark.parametrize("flush_mode", LOOSE_MODES)
def test_partition_first_opened_at_a_later_startup_is_still_checked(flush_mode, caplog):
    """The machine has not rebooted since the last startup, but the partition was not checked after the power cut."""
    disk = filled(flush_mode)
    spoil(disk.filesystem, 20, bytes(16))
    disk.restart(leader_epoch=1, boot_epoch=1)
    disk.restart(leader_epoch=2, boot_epoch=1)

    assert values_of(disk.open()) == []
    assert "skipping checkpoint 6" in caplog.text


@pytest.mark.parametrize("flush_mode", LOOSE_MODES)
def test_checkpoint_from_this_boot_is_trusted(flush_mode):
    """The broker that wrote the checkpoint had already checked the earlier bytes."""
    filesystem = CountingFilesystem(MemoryFilesystem())
    disk = filled(flush_mode, filesystem)
    disk.restart(leader_epoch=1, boot_epoch=1)
    partition = disk.open()
    for number in range(len(VALUES), len(VALUES) + 3):
        disk.commit(partition, sequenced(7, number, b"%04d" % number))
        disk.publish(partition)
    disk.restart(leader_epoch=2, boot_epoch=1)
    filesystem.clear()
    disk.open()

    assert bytes_read_of_segment(filesystem) < sum(sizes_of_batches(filesystem)) // 2


def test_large_segment_is_checked_in_bounded_chunks():
    filesystem = CountingFilesystem(MemoryFilesystem())
    disk = DataDirectory(filesystem, flush_mode=FlushMode.NONE, checkpoint_interval=1)
    partition = disk.make()
    for number in range(5):
        disk.commit(partition, sequenced(7, number, bytes(700_000)))
        disk.publish(partition)
    disk.restart()
    filesystem.clear()
    disk.open()

    pieces = [operation.size for operation in filesystem.operations if operation.name == "read_at"]
    assert sum(pieces) >= 5 * 700_000
    assert max(pieces) <= 1024 * 1024


# --- foreign checkpoints ------------------------------------------------------------------------------------------


@pytest.mark.parametrize("flush_mode", FlushMode)
def test_checkpoint_of_another_history_is_skipped(flush_mode, caplog):
    disk, other = filled(flush_mode), filled(flush_mode, node_id=2)
    before = state_of(disk.open())
    name = f"{DELTA_LOG}/{6:020d}.checkpoint.json"
    replace_file(disk.filesystem, name, other.filesystem.read_file(name))
    disk.restart()

    assert state_of(disk.open()) == before
    assert re.search(r"checkpoint 6: .* another history", caplog.text)


def test_foreign_checkpoint_is_detected_by_the_next_commit(caplog):
    disk, other = filled(FlushMode.COMMIT), filled(FlushMode.COMMIT, node_id=2)
    name = f"{DELTA_LOG}/{6:020d}.checkpoint.json"
    replace_file(disk.filesystem, name, other.filesystem.read_file(name))
    disk.filesystem.remove(f"{DELTA_LOG}/{6:020d}.json")
    disk.restart()

    with pytest.raises(DamageError, match="delta version 6") as caught:
        disk.open()
    assert re.search(r"checkpoint 6: .* another history", caplog.text)
    assert caught.value.hint


def test_segments_removed_after_a_checkpoint_may_be_missing():
    config = TopicConfig(segment_bytes=100, file_delete_delay_ms=0)
    disk = DataDirectory(config=config, checkpoint_interval=3, flush_mode=FlushMode.NONE)
    partition = disk.make()
    for number, value in enumerate(VALUES):
        disk.commit(partition, sequenced(7, number, value))
        disk.publish(partition)
    disk.move_log_start(partition, 4)
    before = state_of(partition)
    disk.filesystem.remove(SEGMENT)
    disk.restart()

    assert state_of(disk.open()) == before
