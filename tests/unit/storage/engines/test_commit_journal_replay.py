"""Commit journal replay restores lost files at startup, and leaves other files unchanged."""

from random import Random
from uuid import UUID

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.commit_journal_format import HEADER_BYTES, print_journal_name
from exactlog.core.model.errors import DamageError
from exactlog.core.model.ids import TopicPartition
from exactlog.storage.engines import commit_journal_engine as journal_engine
from exactlog.storage.engines.commit_journal_replay import replay_commit_journal
from exactlog.storage.engines.port import WriteFailed
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from exactlog.testing.fs.ordered_failures import Crashed
from tests.support.file_trees import files_below
from tests.support.journal_rounds import end_of_rounds
from tests.support.journaled_partitions import (
    CONFIG,
    SETTINGS,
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
    ORDERS,
    ROOT,
    DataDirectory,
    batch_of,
    batches_of,
    copy_of,
    replace_file,
    state_of,
    values_of,
)

SEGMENT = f"{DIRECTORY}/{0:020d}.log"
SHORT_SEGMENTS = TopicConfig(segment_bytes=420, file_delete_delay_ms=0)
OTHER = TopicPartition("another", 0)
OTHER_DIRECTORY = f"{ROOT}/topic=another-part=0"


def journal_path(number):
    return f"{JOURNAL}/{print_journal_name(number)}"


def redone(filesystem):
    """Replay the commit journal and return the resulting files."""
    content = copy_of(filesystem)
    replay_commit_journal(content, ROOT)
    return files_below(content)


def table_files(files):
    """Return the segments and the published commit files."""
    endings = (".log", ".json")
    return {path: content for path, content in files.items() if path.endswith(endings) and "/." not in path}


# --- idempotence -------------------------------------------------------------------------------------------------


def test_replay_without_a_commit_journal_does_nothing():
    with DataDirectory(is_journaled=False) as disk:
        before = files_below(disk.filesystem)
        found = replay_commit_journal(disk.filesystem, ROOT)

    assert (found.tails, found.files, found.next_number, found.next_sequence) == ({}, [], 1, 1)
    assert files_below(disk.filesystem) == before


def test_replay_changes_nothing_if_nothing_was_lost():
    filesystem = written()

    assert redone(filesystem) == files_below(filesystem)


def test_replay_returns_the_next_file_and_sequence_numbers():
    filesystem = written(versions=3, unpublished=2)

    found = replay_commit_journal(filesystem, ROOT)

    assert (found.files, found.next_number, found.next_sequence) == ([1], 2, 9)
    (tail,) = found.tails.values()
    assert tail.ends == {f"{0:020d}.log": filesystem.file_size(SEGMENT)}
    assert tail.damage is None


@pytest.mark.parametrize("seed", range(40))
def test_replay_is_idempotent(seed):
    filesystem = FailingFilesystem(sector_bytes=64)
    written(filesystem, versions=4, unpublished=seed % 3)
    content = filesystem.after_power_cut(Random(seed))

    first = replay_commit_journal(content, ROOT)
    once = files_below(content)
    second = replay_commit_journal(content, ROOT)

    assert files_below(content) == once
    assert (first.tails, first.files, first.next_number) == (second.tails, second.files, second.next_number)
    assert table_files(once) == table_files(files_below(written(versions=4, unpublished=seed % 3)))


@pytest.mark.sample(4)
@pytest.mark.parametrize("seed", range(10))
def test_replay_interrupted_at_any_step_can_be_repeated(seed):
    """Cut the power at every step of the replay."""
    filesystem = FailingFilesystem(sector_bytes=64)
    written(filesystem, versions=3, unpublished=1)
    content = filesystem.after_power_cut(Random(seed))
    expected = redone(content)
    for step in range(1_000):
        machine = FailingFilesystem(content, sector_bytes=64)
        machine.crash_at(step)
        try:
            replay_commit_journal(machine, ROOT)
        except Crashed:
            for left in (machine.after_kill(), machine.after_power_cut(), machine.after_power_cut(Random(step))):
                found = redone(left)
                assert {path: found[path] for path in expected} == expected
                assert all("/." in path for path in found.keys() - expected.keys()), "only temporary files"
                assert opened_values(left) == values_of_rounds(3, 1)
        else:
            break
    assert step > 3


# --- data lost in a power cut ------------------------------------------------------------------------------------


def test_replay_restores_data_truncated_at_any_position():
    filesystem = written()
    whole = filesystem.read_file(SEGMENT)
    for size in range(len(whole)):
        content = copy_of(filesystem)
        content.open(SEGMENT).truncate(size)
        assert redone(content) == files_below(filesystem)


def test_replay_restores_zeroed_data():
    filesystem = written()
    replace_file(filesystem, SEGMENT, bytes(filesystem.file_size(SEGMENT)))

    assert opened_values(filesystem) == values_of_rounds(3, 2)


def test_replay_restores_a_lost_segment():
    filesystem = written()
    expected = files_below(filesystem)
    filesystem.remove(SEGMENT)

    assert redone(filesystem) == expected


@pytest.mark.parametrize("version", [1, 2, 3])
def test_replay_restores_a_lost_empty_or_torn_commit_file(version):
    filesystem = written()
    expected = files_below(filesystem)
    document = filesystem.read_file(commit_path(version))
    for left in [None, *(document[:size] for size in range(len(document))), bytes(len(document))]:
        content = copy_of(filesystem)
        content.remove(commit_path(version))
        if left is not None:
            replace_file(content, commit_path(version), left)
        assert redone(content) == expected


def test_replay_restores_a_torn_commit_file_that_still_has_its_temporary_name():
    """A power cut between the link and the unlink of a publication leaves both names."""
    filesystem = written()
    expected = files_below(filesystem)
    aside = f"{DELTA_LOG}/.{2:020d}.json.tmp"
    filesystem.link(commit_path(2), aside)
    filesystem.open(commit_path(2)).truncate(3)

    replay_commit_journal(filesystem, ROOT)

    found = files_below(filesystem)
    found.pop(aside, None)
    assert found == expected
    assert opened_values(filesystem) == values_of_rounds(3, 2)


@pytest.mark.parametrize("lost", [(1,), (2,), (3,), (1, 3), (1, 2, 3)])
def test_replay_fills_gaps_between_commit_files(lost):
    filesystem = written()
    expected = files_below(filesystem)
    for version in lost:
        filesystem.remove(commit_path(version))

    assert redone(filesystem) == expected


# --- unpublished data --------------------------------------------------------------------------------------------


def test_committed_data_without_a_version_gets_one_on_open():
    filesystem = written(versions=3, unpublished=2)
    with journaled(filesystem) as disk:
        partition = disk.open()
        assert disk.redone.tails == {}

    assert (partition.table.version, partition.table.next_offset, partition.high_watermark) == (4, 5, 5)
    assert values_of(partition) == values_of_rounds(3, 2)


def test_first_committed_round_gets_the_first_version_on_open():
    filesystem = written(versions=0, unpublished=7, config=SHORT_SEGMENTS)
    with journaled(filesystem, config=SHORT_SEGMENTS) as disk:
        partition = disk.open()

    assert len(partition.segments) > 1
    assert (partition.table.version, values_of(partition)) == (1, values_of_rounds(0, 7))


def test_data_missing_from_the_commit_journal_is_truncated():
    """The crash came before the round reached the commit journal, so it was never acknowledged."""
    filesystem = written()
    end = filesystem.file_size(SEGMENT)
    written_on = batch_of(b"never told of")
    filesystem.open(SEGMENT).write_at((written_on,), end)

    assert opened_values(filesystem) == values_of_rounds(3, 2)


def test_torn_round_is_discarded_entirely():
    filesystem = written()
    end = end_of_rounds(filesystem.read_file(journal_path(1)))
    filesystem.open(journal_path(1)).truncate(end - 40)

    assert opened_values(filesystem) == values_of_rounds(3, 1)


def test_unrestorable_data_keeps_the_partition_offline():
    """The segment was deleted externally, and the commit journal file with its beginning no longer exists."""
    disk = journaled(checkpoint_interval=1_000)
    partition = disk.make()
    published(disk, partition, *batches_of(1))
    disk.settle()
    disk.commit(partition, *batches_of(1))
    disk.close()
    disk.filesystem.remove(SEGMENT)

    with journaled(disk.filesystem) as again, pytest.raises(DamageError, match=r"version 1.*missing"):
        again.open()


def test_incomplete_data_keeps_the_partition_offline():
    disk = journaled(checkpoint_interval=1_000)
    partition = disk.make()
    published(disk, partition, *batches_of(1))
    disk.settle()
    disk.commit(partition, *batches_of(1))
    disk.close()
    replace_file(disk.filesystem, SEGMENT, b"")
    disk.filesystem.remove(commit_path(1))

    with journaled(disk.filesystem) as again, pytest.raises(DamageError, match=r"commit journal.*acknowledged"):
        again.open()


# --- direct writes -----------------------------------------------------------------------------------------------


@pytest.fixture
def every_run_is_long(monkeypatch):
    monkeypatch.setattr(journal_engine, "DIRECT_BYTES_MIN", 1)


@pytest.fixture
def runs_of_two_batches_are_long(monkeypatch):
    monkeypatch.setattr(journal_engine, "DIRECT_BYTES_MIN", 100)


def test_corrupt_direct_write_keeps_only_its_partition_offline(every_run_is_long):
    disk = journaled(checkpoint_interval=1_000)
    partition, other = disk.make(), disk.make(OTHER)
    for each in (partition, other):
        disk.append(each, batch_of(b"long"))
    disk.run_round()
    disk.close()
    filesystem = FailingFilesystem(disk.filesystem)
    filesystem.flip_bit(SEGMENT, 70, 0)

    with journaled(filesystem) as again:
        assert values_of(again.open(OTHER)) == [b"long"]
        with pytest.raises(DamageError, match=r"orders-0: .*0\.log, bytes 0 to \d+"):
            again.open()


def test_direct_write_to_a_segment_created_by_a_small_write_survives_a_power_cut(runs_of_two_batches_are_long):
    """The direct write must make the segment's directory entry durable, whichever round created it."""
    filesystem = FailingFilesystem()
    disk = journaled(filesystem, config=TopicConfig())
    partition = disk.make()
    disk.commit(partition, batch_of(b"short"))
    for _ in range(2):
        disk.append(partition, batch_of(b"long"))
    disk.run_round()
    disk.close()

    assert opened_values(filesystem.after_power_cut()) == [b"short", b"long", b"long"]


def test_failed_direct_write_does_not_hide_the_next_segment(every_run_is_long):
    """Its data was synced before the commit journal write failed, so a power cut brings it back."""
    filesystem = FailingFilesystem()
    disk = journaled(filesystem, config=TopicConfig(segment_ms=10))
    partition = disk.make()
    disk.commit(partition, batch_of(b"first"))
    with filesystem.fail("write_at", path_pattern=f"{JOURNAL}/*"):
        disk.append(partition, batch_of(b"refused"))
        (outcome,) = disk.run_round()
    assert isinstance(outcome, WriteFailed)
    disk.commit(partition, batch_of(b"in another segment", timestamp_ms=disk.clock.time_ms + 1_000))
    assert len(partition.segments) == 2
    disk.close()

    assert opened_values(filesystem.after_power_cut()) == [b"first", b"in another segment"]


# --- deleted data is not restored --------------------------------------------------------------------------------


def trimmed():
    """A partition whose oldest segments are removed and deleted while the commit journal still has their data."""
    disk = journaled(config=SHORT_SEGMENTS)
    partition = disk.make()
    published(disk, partition, *batches_of(12))
    disk.move_log_start(partition, 6)
    for _ in range(5):
        published(disk, partition, batch_of(b"later"))
        partition.sweep_removed(now_ms=disk.clock.time_ms)
        disk.run_round()
    assert f"{0:020d}.log" not in disk.filesystem.list_names(DIRECTORY)
    return disk, partition


def test_removed_segment_is_not_restored():
    disk, partition = trimmed()
    state = state_of(partition)
    disk.close()

    assert redone(disk.filesystem) == files_below(disk.filesystem)
    with journaled(disk.filesystem) as again:
        assert state_of(again.open()) == state


def test_removed_segment_with_direct_writes_is_not_restored(runs_of_two_batches_are_long):
    disk = journaled()
    partition = disk.make()
    disk.commit(partition, batch_of(b"short"))
    for _ in range(2):
        disk.append(partition, batch_of(b"long"))
    disk.run_round()
    disk.move_log_start(partition, 3)
    for _ in range(6):
        disk.clock.time_ms += 1
        published(disk, partition, batch_of(b"later"))
        partition.sweep_removed(now_ms=disk.clock.time_ms)
        disk.run_round()
        disk.publish(partition)
    assert not disk.filesystem.exists(SEGMENT)
    state = state_of(partition)
    disk.close()

    assert redone(disk.filesystem) == files_below(disk.filesystem)
    with journaled(disk.filesystem) as again:
        assert state_of(again.open()) == state


def test_packed_versions_are_not_restored():
    disk = journaled(checkpoint_interval=3)
    published(disk, disk.make(), *batches_of(14))
    disk.close()
    names = disk.filesystem.list_names(DELTA_LOG)
    assert any("compacted" in name for name in names)
    assert f"{2:020d}.json" not in names

    assert redone(disk.filesystem) == files_below(disk.filesystem)


def test_packed_version_with_an_empty_commit_file_is_repaired():
    disk = journaled(checkpoint_interval=3)
    published(disk, disk.make(), *batches_of(14))
    disk.close()
    replace_file(disk.filesystem, commit_path(2), b"")

    assert opened_values(disk.filesystem) == values_of_rounds(14)


def test_vacuumed_versions_are_not_restored():
    disk = journaled(checkpoint_interval=3)
    published(disk, disk.make(), *batches_of(14))
    disk.close()
    report = vacuum(disk.filesystem, DIRECTORY, versions_keep=2)
    assert report.versions_expired > 3

    assert redone(disk.filesystem) == files_below(disk.filesystem)


# --- topics ------------------------------------------------------------------------------------------------------


def test_deleted_topic_is_not_restored():
    disk = journaled()
    published(disk, disk.make(), *batches_of(2))
    disk.remove()
    disk.close()

    assert redone(disk.filesystem) == files_below(disk.filesystem)
    assert replay_commit_journal(disk.filesystem, ROOT).tails == {}


@pytest.mark.parametrize(
    "known_by", ["its creation", "a checkpoint", "its creation, which is damaged, or a checkpoint"]
)
def test_recreated_topic_is_untouched(known_by):
    disk = journaled(checkpoint_interval=2)
    published(disk, disk.make(), *batches_of(5))
    disk.remove()
    second = UUID(int=2)
    published(disk, disk.make(ORDERS, second), *(batch_of(b"of the second") for _ in range(3)))
    disk.close()
    if known_by == "a checkpoint":
        disk.filesystem.remove(commit_path(0))
    elif known_by != "its creation":
        replace_file(disk.filesystem, commit_path(0), b"{}")

    assert redone(disk.filesystem) == files_below(disk.filesystem)
    with journaled(disk.filesystem) as again:
        assert values_of(again.open(ORDERS, second)) == [b"of the second"] * 3


def test_directory_with_an_unknown_owner_is_skipped_and_stays_offline():
    filesystem = written()
    replace_file(filesystem, commit_path(0), b"{}")
    filesystem.open(SEGMENT).truncate(10)
    before = files_below(filesystem)

    with journaled(filesystem) as disk:
        assert {path: content for path, content in files_below(filesystem).items() if path in before} == before
        with pytest.raises(DamageError, match="orders-0"):
            disk.open()


# --- conflicts and corruption ------------------------------------------------------------------------------------


def test_conflicting_commit_file_keeps_only_its_partition_offline():
    filesystem = written()
    stranger = written(versions=3, unpublished=0)
    with DataDirectory(stranger, config=CONFIG, **SETTINGS) as disk:  # the same offsets at another time
        disk.clock.time_ms += 5
        disk.remove()
        published(disk, disk.make(), *batches_of(3))
    before = filesystem.read_file(commit_path(2))
    replace_file(filesystem, commit_path(2), stranger.read_file(commit_path(2)))

    with journaled(filesystem) as disk:
        disk.make(OTHER)
        with pytest.raises(DamageError, match=r"2\.json.*version 2"):
            disk.open()
    assert filesystem.read_file(commit_path(2)) != before


def test_missing_delta_log_keeps_only_its_partition_offline():
    disk = journaled()
    for key in (ORDERS, OTHER):
        published(disk, disk.make(key), *batches_of(2))
    disk.close()
    for name in disk.filesystem.list_names(DELTA_LOG):
        disk.filesystem.remove(f"{DELTA_LOG}/{name}")
    disk.filesystem.remove_directory(DELTA_LOG)

    with journaled(disk.filesystem) as again:
        assert values_of(again.open(OTHER)) == values(2)
        with pytest.raises(DamageError):
            again.open()


def several_files():
    """A partition whose rounds span three commit journal files."""
    disk = journaled(checkpoint_interval=1_000)
    partition = disk.make()
    for batch in batches_of(3):
        published(disk, partition, batch)
        assert disk.engine.end_file() is not None
    disk.close()
    return disk.filesystem


def test_files_are_replayed_in_order():
    filesystem = several_files()
    expected = files_below(filesystem)
    for version in (1, 2, 3):
        filesystem.remove(commit_path(version))
    filesystem.remove(SEGMENT)

    assert redone(filesystem) == expected


def test_oldest_files_may_be_missing():
    filesystem = several_files()
    filesystem.remove(journal_path(1))

    assert replay_commit_journal(filesystem, ROOT).files == [2, 3]


def test_gap_between_files_is_corruption():
    filesystem = several_files()
    filesystem.remove(journal_path(2))

    with pytest.raises(DamageError, match=r"3\.journal: .*\b5\b.*\b3\b") as caught:
        replay_commit_journal(filesystem, ROOT)
    assert caught.value.hint


def test_lost_last_round_is_corruption_if_another_file_follows():
    filesystem = several_files()
    end = end_of_rounds(filesystem.read_file(journal_path(2)), number=2)
    filesystem.open(journal_path(2)).truncate(end - 100)

    with pytest.raises(DamageError, match=r"3\.journal: .*\b5\b.*\b4\b"):
        replay_commit_journal(filesystem, ROOT)


def test_corrupt_record_before_intact_ones_is_reported_with_its_file():
    filesystem = FailingFilesystem(written())
    filesystem.flip_bit(journal_path(1), HEADER_BYTES + 25, 3)

    with pytest.raises(DamageError, match=r"/data/journal/0+1\.journal: record 1.*byte 32"):
        replay_commit_journal(filesystem, ROOT)


@pytest.mark.parametrize("bit", range(0, HEADER_BYTES * 8, 7))
def test_corrupt_header_before_rounds_is_corruption(bit):
    filesystem = FailingFilesystem(written())
    filesystem.flip_bit(journal_path(1), bit // 8, bit % 8)

    with pytest.raises(DamageError, match=r"/data/journal/0+1\.journal: ") as caught:
        replay_commit_journal(filesystem, ROOT)
    assert caught.value.hint


def test_renamed_file_is_corruption():
    filesystem = several_files()
    filesystem.rename(journal_path(3), journal_path(4))

    with pytest.raises(DamageError, match="file number 3"):
        replay_commit_journal(filesystem, ROOT)


@pytest.mark.parametrize("left", [b"", b"exlj", bytes(HEADER_BYTES)])
def test_last_file_with_an_unsynced_header_is_treated_as_empty(left):
    """The crash came while the file was being created. The same can happen to the next file."""
    filesystem = several_files()
    replace_file(filesystem, journal_path(4), left)

    found = replay_commit_journal(filesystem, ROOT)
    assert (found.files, found.next_number, found.next_sequence) == ([1, 2, 3, 4], 5, 7)
    with journaled(filesystem) as disk:
        disk.commit(disk.open(), batch_of(b"after the first crash"))
    replace_file(filesystem, journal_path(6), left)

    found = replay_commit_journal(filesystem, ROOT)
    assert (found.files, found.next_number, found.next_sequence) == ([1, 2, 3, 4, 5, 6], 7, 8)
    assert opened_values(filesystem)[-1] == b"after the first crash"


def test_first_file_without_a_header_allows_any_next_sequence():
    filesystem = several_files()
    replace_file(filesystem, journal_path(2), b"")
    filesystem.remove(journal_path(1))

    assert replay_commit_journal(filesystem, ROOT).next_sequence == 7


def test_unrelated_files_in_the_directory_are_ignored():
    filesystem = written()
    for name in ("notes.txt", "1.journal", f"{0:020d}.journal", f"{10**20 - 1}.journal", f"{1:020d}.journal.tmp"):
        replace_file(filesystem, f"{JOURNAL}/{name}", b"not of the journal")

    assert replay_commit_journal(filesystem, ROOT).files == [1]
