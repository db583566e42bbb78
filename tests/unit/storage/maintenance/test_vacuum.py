"""Vacuum expires old versions and keeps every file that the remaining ones need."""

import re
from random import Random

import pytest

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.model.errors import DamageError, InvariantError, VersionExpiredError
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fault_points import VACUUM_AFTER_UNLINK, VACUUM_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.maintenance.vacuum import vacuum
from exactlog.storage.settings import FlushMode
from exactlog.testing import Crashed, FailingFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.long_tables import (
    check_versions,
    checkpoint_path,
    checkpoints,
    commit_path,
    listing,
    loose,
    pack_all,
    packs,
    reopened_state,
    write_table,
)
from tests.support.partitions import DIRECTORY, DataDirectory, batch_of, batches_of, copy_of, replace_file, state_of

VERSIONS = 33  # checkpoints at 4, 8, ... 32


@pytest.fixture(scope="module")
def written():
    return write_table(versions=VERSIONS)


@pytest.fixture(scope="module")
def packed(written):
    """The same table with versions 0 to 19 in packs, and without the checkpoints at 8 and 16."""
    filesystem = copy_of(written[0])
    pack_all(filesystem)
    return filesystem, written[1]


@pytest.fixture
def filesystem(written):
    return copy_of(written[0])


def vacuumed(filesystem, keep, **options):
    return vacuum(filesystem, DIRECTORY, versions_keep=keep, **options)


# --- expired and kept versions ------------------------------------------------------------------------------------


@pytest.mark.sample(24)
@pytest.mark.parametrize("keep", range(1, VERSIONS + 3))
@pytest.mark.parametrize("fixture", ["written", "packed"])
def test_kept_versions_read_as_before_and_the_oldest_is_reported(request, fixture, keep):
    content, state = request.getfixturevalue(fixture)
    filesystem = copy_of(content)

    report = vacuumed(filesystem, keep)

    assert report.oldest_version <= max(0, VERSIONS - keep + 1), "at least `keep` versions remain"
    assert report.newest_version == VERSIONS
    assert report.versions_expired == report.oldest_version
    check_versions(filesystem, oldest=report.oldest_version, newest=VERSIONS)
    assert reopened_state(filesystem) == state
    table = TableReader(filesystem, DIRECTORY)
    if report.oldest_version:
        with pytest.raises(VersionExpiredError) as expired:
            table.read(as_of_version=report.oldest_version - 1)
        assert expired.value.oldest == report.oldest_version
    newest_two = checkpoints(content)[-2:]
    assert set(newest_two) <= set(checkpoints(filesystem))
    for version in newest_two:  # recovery must survive the corruption of either one
        damaged = copy_of(filesystem)
        replace_file(damaged, checkpoint_path(version), b"")
        assert reopened_state(damaged) == state


@pytest.mark.parametrize(("keep", "oldest"), [(1, 28), (6, 28), (7, 24), (10, 24), (11, 20), (30, 4), (31, 0), (99, 0)])
def test_remaining_history_starts_with_a_checkpoint(filesystem, keep, oldest):
    """A cleanup must delete every file of an expired version (delta #7205)."""
    report = vacuumed(filesystem, keep)

    assert report.oldest_version == oldest
    assert loose(filesystem) == list(range(oldest, VERSIONS + 1))
    assert checkpoints(filesystem) == list(range(max(4, oldest), VERSIONS, 4))


@pytest.mark.parametrize(("keep", "oldest"), [(1, 28), (14, 20), (15, 10), (22, 10), (23, 0), (30, 0)])
def test_pack_is_removed_whole_or_kept_whole(packed, keep, oldest):
    filesystem = copy_of(packed[0])

    report = vacuumed(filesystem, keep)

    assert report.oldest_version == oldest
    assert packs(filesystem) == [found for found in [(0, 9), (10, 19)] if found[0] >= oldest]
    assert checkpoints(filesystem) == [version for version in [4, 12, 20, 24, 28, 32] if version >= oldest]


def test_report_lists_the_removed_versions_and_files(filesystem):
    before = listing(filesystem)

    report = vacuumed(filesystem, 10)

    gone = before.keys() - listing(filesystem).keys()
    assert report.versions_expired == 24
    assert report.files_removed == len(gone) == 24 + 5
    assert report.bytes_freed == sum(len(before[name]) for name in gone)
    assert (report.oldest_version, report.newest_version, report.reason) == (24, VERSIONS, "")


@pytest.mark.parametrize("fixture", ["written", "packed"])
@pytest.mark.parametrize("keep", [1, 10, 25, 99])
def test_dry_run_reports_the_plan_and_changes_nothing(request, fixture, keep):
    filesystem = copy_of(request.getfixturevalue(fixture)[0])
    before = listing(filesystem)

    said = vacuumed(CountingFilesystem(filesystem), keep, dry_run=True)

    assert listing(filesystem) == before
    assert said == vacuumed(filesystem, keep)


def test_second_vacuum_removes_nothing(filesystem):
    assert vacuumed(filesystem, 11).reason == ""
    before = listing(filesystem)

    report = vacuumed(filesystem, 11)

    assert (report.versions_expired, report.files_removed, report.bytes_freed) == (0, 0, 0)
    assert re.search(r"version 20\b.* oldest", report.reason)
    assert listing(filesystem) == before


def test_without_a_checkpoint_nothing_expires():
    """In delta-rs #2016, a cleanup destroyed a table that had no checkpoint."""
    filesystem, state = write_table(versions=20, checkpoint_interval=1_000)
    before = listing(filesystem)

    report = vacuumed(filesystem, 5)

    assert (report.versions_expired, report.oldest_version) == (0, 0)
    assert re.search(r"checkpoint .* version 16\b", report.reason)
    assert listing(filesystem) == before
    assert reopened_state(filesystem) == state


def test_commits_needed_to_rebuild_a_kept_version_stay():
    """The first checkpoint is at 10 and version 9 is kept, so commits 0 to 10 stay too (delta #606)."""
    filesystem, _ = write_table(versions=22, checkpoint_interval=10)
    before = listing(filesystem)
    assert checkpoints(filesystem) == [10, 20]

    assert vacuumed(filesystem, 22 - 9 + 1).versions_expired == 0
    assert listing(filesystem) == before
    assert vacuumed(filesystem, 22 - 10 + 1).oldest_version == 10


def test_keeping_zero_versions_is_rejected(filesystem):
    """In delta #1470, a vacuum that kept nothing broke the table."""
    before = listing(filesystem)

    with pytest.raises(InvariantError):
        vacuumed(filesystem, 0)

    assert listing(filesystem) == before


def test_expired_versions_leave_no_files():
    """In delta #7205, a cleanup never ran or left files of expired versions."""
    filesystem, _ = write_table(versions=130, checkpoint_interval=10)

    vacuumed(filesystem, 25)

    assert sorted(listing(filesystem)) == sorted(
        [f"{version:020d}.json" for version in range(100, 131)]
        + [f"{version:020d}.checkpoint.json" for version in (100, 110, 120, 130)]
    )


def test_remaining_versions_can_be_packed_later(filesystem, written):
    vacuumed(filesystem, 20)
    assert loose(filesystem)[0] == 12

    assert pack_all(filesystem) == [(12, 19)]

    check_versions(filesystem, oldest=12, newest=VERSIONS)
    assert reopened_state(filesystem) == written[1]
    assert vacuumed(filesystem, 14).oldest_version == 20


def test_interrupted_packing_does_not_block_vacuum(packed):
    filesystem = copy_of(packed[0])
    unfinished, _ = write_table(versions=VERSIONS)
    for version in (3, 7, 15, 16):
        replace_file(filesystem, commit_path(version), unfinished.read_file(commit_path(version)))

    report = vacuumed(filesystem, 20)

    assert (report.oldest_version, report.versions_expired, report.files_removed) == (10, 10, 4)
    check_versions(filesystem, oldest=10, newest=VERSIONS)


# --- corruption ---------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("damaged", "oldest"), [(32, 24), (28, 24), (24, 28), (20, 28)])
def test_corrupt_checkpoint_is_not_counted(filesystem, written, damaged, oldest):
    replace_file(filesystem, checkpoint_path(damaged), b'{"version":')

    assert vacuumed(filesystem, 1).oldest_version == oldest

    assert reopened_state(filesystem) == written[1]


def test_nothing_expires_with_fewer_than_two_valid_checkpoints(filesystem):
    for version in checkpoints(filesystem)[:-1]:
        replace_file(filesystem, checkpoint_path(version), b"")
    before = listing(filesystem)

    report = vacuumed(filesystem, 1)

    assert report.versions_expired == 0
    assert "2 valid checkpoints" in report.reason
    assert listing(filesystem) == before


@pytest.mark.parametrize("missing", [28, 29, 31])
def test_missing_kept_version_prevents_any_removal(filesystem, missing):
    filesystem.remove(commit_path(missing))
    before = listing(filesystem)
    if missing == 28:  # the checkpoint of that version substitutes for it
        assert vacuumed(filesystem, 1).oldest_version == 28
        return

    with pytest.raises(DamageError, match=f"delta version {missing} is missing"):
        vacuumed(filesystem, 1)

    assert listing(filesystem) == before


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
def test_checkpoint_without_its_bytes_is_not_counted_for_recovery(flush_mode):
    filesystem, _ = write_table(versions=VERSIONS, flush_mode=flush_mode)
    segment = TableReader(filesystem, DIRECTORY).snapshot().segments[-1]
    filesystem.remove(f"{DIRECTORY}/{segment.name}")  # its bytes were never synced
    lost = [version for version in checkpoints(filesystem) if version > segment.base]
    assert lost

    report = vacuumed(filesystem, 1)

    left = [version for version in checkpoints(filesystem) if version not in lost]
    assert len(left) >= 2
    assert report.oldest_version == left[-2] == left[0]
    assert reopened_state(filesystem, flush_mode=flush_mode)[3] == segment.base


def test_checkpoint_that_names_deleted_segments_is_still_a_valid_base():
    """The kept versions do not need the deleted segments."""
    config = TopicConfig(segment_bytes=250, file_delete_delay_ms=0)
    with DataDirectory(config=config, checkpoint_interval=2) as disk:
        partition = disk.make()
        disk.commit(partition, *batches_of(12, size=40))
        disk.move_log_start(partition, 9)
        disk.commit(partition, *batches_of(6, size=40))
        for _ in range(4):
            partition.sweep_removed(now_ms=disk.clock.time_ms + 1)
            disk.run_round()
        assert not disk.filesystem.exists(f"{DIRECTORY}/{0:020d}.log")
        state, newest = state_of(partition), partition.table.version

        report = vacuumed(disk.filesystem, newest - 5)

        assert report.oldest_version == 6
        disk.restart()
        assert state_of(disk.open()) == state


# --- crashes, power cuts and disk errors --------------------------------------------------------------------------


def crashed_at(content, keep, step):
    failing = FailingFilesystem(content)
    failing.crash_at(step)
    try:
        vacuumed(failing, keep)
    except Crashed:
        return failing
    return None


def steps_of_vacuum(content, keep):
    failing = FailingFilesystem(content)
    vacuumed(failing, keep)
    return failing.steps


def check_left(filesystem, keep, state, finished):
    """Check that only the oldest versions are missing, that the rest work, and that a rerun gives the same files."""
    oldest = TableReader(filesystem, DIRECTORY).oldest_version
    assert oldest <= VERSIONS - keep + 1
    check_versions(filesystem, oldest=oldest, newest=VERSIONS)
    assert reopened_state(filesystem) == state
    vacuumed(filesystem, keep)
    assert listing(filesystem) == finished


@pytest.mark.sample(1)
@pytest.mark.parametrize("fixture", ["written", "packed"])
def test_vacuum_crash_at_any_operation_leaves_a_valid_table(request, fixture):
    content, state = request.getfixturevalue(fixture)
    finished = copy_of(content)
    vacuumed(finished, 10)

    steps = steps_of_vacuum(content, 10)
    for step in range(steps):
        check_left(crashed_at(content, 10, step).after_kill(), 10, state, listing(finished))
    assert crashed_at(content, 10, steps) is None


@pytest.mark.sample(2)
@pytest.mark.parametrize("luck", [None, 1, 2, 3])
@pytest.mark.parametrize("fixture", ["written", "packed"])
def test_vacuum_power_cut_at_any_operation_leaves_a_valid_table(request, fixture, luck):
    content, state = request.getfixturevalue(fixture)
    finished = copy_of(content)
    vacuumed(finished, 10)

    for step in range(steps_of_vacuum(content, 10)):
        chance = None if luck is None else Random(1_000 * luck + step)
        check_left(crashed_at(content, 10, step).after_power_cut(chance), 10, state, listing(finished))


def test_failed_removal_stops_vacuum_and_the_next_run_continues(written):
    failing = FailingFilesystem(written[0])
    with failing.fail("remove", after=5), pytest.raises(OSError, match="Input/output error"):
        vacuumed(failing, 10)

    check_versions(failing, oldest=4, newest=VERSIONS)
    assert vacuumed(failing, 10).oldest_version == 24
    check_versions(failing, oldest=24, newest=VERSIONS)


def test_failed_sync_raises_sync_failed(written):
    failing = FailingFilesystem(written[0])

    with failing.fail("sync_directory"), pytest.raises(SyncFailedError):
        vacuumed(failing, 10)


def test_vacuum_reaches_its_fault_points_in_order(filesystem):
    passed = []
    for point in (VACUUM_BEFORE_UNLINK, VACUUM_AFTER_UNLINK):
        point.arm(lambda name=point.name: passed.append((name, loose(filesystem)[0])))

    vacuumed(filesystem, 10)

    VACUUM_BEFORE_UNLINK.disarm()
    VACUUM_AFTER_UNLINK.disarm()
    assert passed == [("storage.vacuum.before_unlink", 0), ("storage.vacuum.after_unlink", 1)]


# --- concurrent readers -------------------------------------------------------------------------------------------


@pytest.mark.parametrize("fixture", ["written", "packed"])
def test_existing_reader_continues_after_vacuum(request, fixture):
    """In delta-rs #3057, a handle from before a cleanup referred to deleted commits."""
    filesystem = copy_of(request.getfixturevalue(fixture)[0])
    table = TableReader(filesystem, DIRECTORY)
    vacuumed(filesystem, 1)

    table.refresh()

    assert len(list(table.read())) == VERSIONS
    assert len(list(table.read(as_of_version=30))) == 30
    with pytest.raises(VersionExpiredError) as expired:
        table.read(as_of_version=22)
    assert expired.value.oldest == 28
    assert [found.delta_version for found in table.read_stored(20, 30)] == [None] * 7 + [28, 29, 30]


def test_read_of_a_vacuumed_version_raises_version_expired():
    """In delta #1515, reading changes from an expired version failed with a missing file."""
    filesystem, _ = write_table(versions=VERSIONS)
    table = TableReader(filesystem, DIRECTORY)
    versions = table.versions()
    assert [next(versions).version for _ in range(3)] == [0, 1, 2]
    vacuumed(filesystem, 1)

    with pytest.raises(VersionExpiredError, match=r"oldest .*version .*\b28\b"):
        next(versions)
    with pytest.raises(VersionExpiredError, match=r"oldest .*version .*\b28\b"):
        TableReader(filesystem, DIRECTORY).read(as_of_version=3)


def test_search_by_time_skips_expired_versions(filesystem):
    table = TableReader(filesystem, DIRECTORY)
    times = [commit.timestamp for commit in table.versions()]
    assert len(set(times)) == VERSIONS + 1

    vacuumed(filesystem, 1)

    assert table.version_at(parse_timestamp(times[30])) == 30
    with pytest.raises(VersionExpiredError, match=r"oldest .*version .*\b28\b"):
        TableReader(filesystem, DIRECTORY).version_at(parse_timestamp(times[10]))


def test_reader_whose_version_expired_reloads_the_newest_checkpoint():
    with DataDirectory(checkpoint_interval=4) as disk:
        partition = disk.make()
        disk.commit(partition, *[batch_of(b"%d" % number) for number in range(5)])
        table = TableReader(disk.filesystem, DIRECTORY)
        disk.commit(partition, *[batch_of(b"%d" % number) for number in range(5, 40)])
        vacuumed(disk.filesystem, 1)
        assert loose(disk.filesystem)[0] > 6

        table.refresh()

        assert [record.value for record in table.read()] == [b"%d" % number for number in range(40)]
        assert table.snapshot() == TableReader(disk.filesystem, DIRECTORY).snapshot()
