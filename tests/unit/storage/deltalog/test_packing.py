"""Packing loses nothing in a crash and is invisible to readers."""

import errno
import json
from random import Random

import pytest

from exactlog.core.deltalog.commit_format import decode_commit
from exactlog.core.deltalog.version_cleanup import PackPlan
from exactlog.core.model.errors import DamageError
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.packing import PackingProgress, find_pack, pack
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fault_points import PACK_AFTER_RENAME, PACK_BEFORE_RENAME, PACK_BEFORE_UNLINK
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.settings import FlushMode
from exactlog.storage.verify import repair
from exactlog.storage.verify.partition import verify_table
from exactlog.testing import Crashed, FailingFilesystem
from tests.support.counting_filesystem import CountingFilesystem
from tests.support.long_tables import (
    CONFIG,
    PACK_VERSIONS,
    VERSIONS_KEEP,
    check_versions,
    checkpoint_path,
    checkpoints,
    commit_path,
    listing,
    loose,
    pack_all,
    pack_path,
    packs,
    reopened_state,
    write_table,
)
from tests.support.partitions import DELTA_LOG, DIRECTORY, DataDirectory, copy_of, replace_file, state_of
from tests.unit.core.deltalog.histories import seal

VERSIONS = 33
FIRST_PACK = PackPlan(first_version=0, last_version=9)


@pytest.fixture(scope="module")
def written():
    return write_table(versions=VERSIONS)


@pytest.fixture
def filesystem(written):
    return copy_of(written[0])


@pytest.fixture
def state(written):
    return written[1]


def sealed_again(document, **changes):
    """Return the commit file with changed values and a recomputed checksum."""
    return seal(json.loads(document) | changes)


# --- results ------------------------------------------------------------------------------------------------------


def test_old_versions_are_packed_and_the_newest_stay_loose(filesystem, written):
    assert pack_all(filesystem) == [(0, 9), (10, 19)]

    assert packs(filesystem) == [(0, 9), (10, 19)]
    assert loose(filesystem) == list(range(20, VERSIONS + 1))
    for first, last in packs(filesystem):
        documents = [written[0].read_file(commit_path(version)) for version in range(first, last + 1)]
        assert filesystem.read_file(pack_path(first, last)) == b"".join(documents)


@pytest.mark.parametrize("flush_mode", FlushMode)
def test_packing_does_not_change_reads_or_recovery(flush_mode):
    filesystem, state = write_table(versions=VERSIONS, flush_mode=flush_mode)

    pack_all(filesystem)

    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem, flush_mode=flush_mode) == state


def test_full_replay_works_from_packs_alone(filesystem, state):
    pack_all(filesystem, versions_keep=1)
    for version in checkpoints(filesystem):
        filesystem.remove(checkpoint_path(version))

    assert reopened_state(filesystem) == state


def test_packing_keeps_each_packs_first_checkpoint_and_later_ones(filesystem):
    before = checkpoints(filesystem)
    assert before == [4, 8, 12, 16, 20, 24, 28, 32]

    pack_all(filesystem)

    assert checkpoints(filesystem) == [4, 12, 20, 24, 28, 32]


def test_packing_keeps_the_newest_two_valid_checkpoints(filesystem):
    for version in (12, 20, 24, 28):
        filesystem.remove(checkpoint_path(version))
    replace_file(filesystem, checkpoint_path(16), b"{")

    pack_all(filesystem)

    assert checkpoints(filesystem) == [4, 8, 16, 32]


def test_nothing_is_packed_without_a_covering_checkpoint(filesystem):
    for version in (12, 16, 20, 24, 28):
        filesystem.remove(checkpoint_path(version))
    replace_file(filesystem, checkpoint_path(32), b"")

    assert pack_all(filesystem) == []


def test_planning_the_next_pack_needs_no_io(filesystem):
    watched = CountingFilesystem(filesystem)
    progress = PackingProgress.of(DeltaLogFiles(watched, DIRECTORY), pack_versions=PACK_VERSIONS)
    watched.clear()
    plans = []
    for newest in range(VERSIONS + 1):
        plan = progress.find_pack(newest_version=newest, checkpoint_version=newest, versions_keep=VERSIONS_KEEP)
        if plan is not None:
            plans.append((newest, plan.first_version, plan.last_version))
            progress = progress.after(plan)

    assert plans == [(17, 0, 9), (27, 10, 19)]
    assert watched.operations == []


def test_packing_progress_resumes_from_the_directory_listing(filesystem):
    pack_all(filesystem)

    assert PackingProgress.of(DeltaLogFiles(filesystem, DIRECTORY), pack_versions=10) == PackingProgress(20, 0, 10)
    assert pack_all(filesystem) == []


def test_partly_vacuumed_range_is_packed(filesystem):
    for version in range(14):
        filesystem.remove(commit_path(version))

    assert pack_all(filesystem) == [(14, 19)]
    check_versions(filesystem, oldest=14, newest=VERSIONS)


def test_reformatted_commit_file_is_packed_as_one_line(filesystem, state):
    spaced = filesystem.read_file(commit_path(5)).replace(b",", b",\n  ")
    replace_file(filesystem, commit_path(5), spaced)

    pack_all(filesystem)

    assert filesystem.read_file(pack_path(0, 9)).count(b"\n") == 10
    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem) == state


def test_pack_is_written_in_bounded_chunks(filesystem, monkeypatch):
    whole = copy_of(filesystem)
    pack_all(whole)
    monkeypatch.setattr("exactlog.storage.deltalog.pack_files._WRITE_BYTES", 1_000)
    watched = CountingFilesystem(filesystem)

    pack_all(watched)

    assert listing(filesystem) == listing(whole)
    assert len(watched.names("write_at")) >= 6
    assert max(operation.size for operation in watched.operations if operation.name == "write_at") < 2_000


def test_packs_contained_in_a_larger_pack_are_removed(filesystem, state):
    pack_all(filesystem)

    assert pack_all(filesystem, pack_versions=20) == []
    pack(filesystem, DIRECTORY, PackPlan(first_version=0, last_version=19))

    assert packs(filesystem) == [(0, 19)]
    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem) == state


def test_packing_reaches_its_fault_points_in_order(filesystem):
    passed = []
    points = (PACK_BEFORE_RENAME, PACK_AFTER_RENAME, PACK_BEFORE_UNLINK)
    for point in points:
        point.arm(lambda name=point.name: passed.append((name, packs(filesystem), len(loose(filesystem)))))

    pack(filesystem, DIRECTORY, FIRST_PACK)

    for point in points:
        point.disarm()
    assert passed == [
        ("storage.pack.before_rename", [], VERSIONS + 1),
        ("storage.pack.after_rename", [(0, 9)], VERSIONS + 1),
        ("storage.pack.before_unlink", [(0, 9)], VERSIONS + 1),
    ]


# --- commits that prevent packing ---------------------------------------------------------------------------------


@pytest.mark.parametrize("version", [0, 5, 9, 10])
@pytest.mark.parametrize("content", [b"", b"{", None])
def test_corrupt_commit_stops_packing_and_is_named(filesystem, version, content):
    document = bytearray(filesystem.read_file(commit_path(version)))
    document[60] ^= 1
    replace_file(filesystem, commit_path(version), bytes(document) if content is None else content)
    before = listing(filesystem)

    with pytest.raises(DamageError, match=f"{version:020d}.json"):
        pack(filesystem, DIRECTORY, FIRST_PACK)

    assert listing(filesystem) == before


@pytest.mark.parametrize("version", [1, 5, 9, 10])
def test_broken_crc_chain_stops_packing(filesystem, version):
    document = filesystem.read_file(commit_path(version))
    replace_file(filesystem, commit_path(version), sealed_again(document, prev_crc="0badcafe"))
    before = listing(filesystem)

    with pytest.raises(DamageError, match=f"{version:020d}.json: delta version {version} does not follow"):
        pack(filesystem, DIRECTORY, FIRST_PACK)

    assert listing(filesystem) == before


@pytest.mark.parametrize("version", [0, 5, 9])
def test_missing_commit_stops_packing(filesystem, version):
    filesystem.remove(commit_path(version))
    before = listing(filesystem)

    with pytest.raises(DamageError, match=f"delta version {version} is missing"):
        pack(filesystem, DIRECTORY, FIRST_PACK)

    assert listing(filesystem) == before


def test_pack_plan_starts_above_a_gap(filesystem):
    filesystem.remove(commit_path(5))

    assert find_pack(DeltaLogFiles(filesystem, DIRECTORY), versions_keep=1, pack_versions=10) == PackPlan(
        first_version=6, last_version=9
    )


# --- interrupted packing ------------------------------------------------------------------------------------------


def broken_off(filesystem, *, unlinked):
    """Write a pack of the first range, and leave some of its commits as loose files too."""
    documents = [filesystem.read_file(commit_path(version)) for version in range(10)]
    replace_file(filesystem, pack_path(0, 9), b"".join(documents))
    for version in unlinked:
        filesystem.remove(commit_path(version))
    return documents


@pytest.mark.parametrize("unlinked", [[], [0, 1, 2], range(9), [1, 5, 8]])
def test_existing_identical_pack_is_reused(filesystem, state, unlinked):
    broken_off(filesystem, unlinked=unlinked)
    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem) == state
    made = filesystem.read_file(pack_path(0, 9))

    assert pack_all(filesystem) == [(0, 9), (10, 19)]

    assert loose(filesystem) == list(range(20, VERSIONS + 1))
    assert filesystem.read_file(pack_path(0, 9)) == made


def open_in_place(filesystem):
    """Open the partition as a writer does, and return its state."""
    with DataDirectory(filesystem, config=CONFIG) as disk:
        partition = disk.open()
        assert partition.committed.delta_log_usage.files == len(listing(filesystem))
        return state_of(partition)


@pytest.mark.parametrize("unlinked", [[], range(9), [0, 5, 9]])
def test_opening_a_partition_finishes_an_interrupted_packing(filesystem, state, unlinked):
    broken_off(filesystem, unlinked=unlinked)

    assert open_in_place(filesystem) == state

    assert (packs(filesystem), loose(filesystem)) == ([(0, 9)], list(range(10, VERSIONS + 1)))
    assert not verify_table(filesystem, DIRECTORY).findings
    check_versions(filesystem, oldest=0, newest=VERSIONS)


def test_opening_a_partition_removes_a_merged_pack_that_a_power_cut_brought_back(filesystem, state):
    pack_all(filesystem)
    merged = filesystem.read_file(pack_path(0, 9))
    pack(filesystem, DIRECTORY, PackPlan(first_version=0, last_version=19))
    replace_file(filesystem, pack_path(0, 9), merged)

    assert open_in_place(filesystem) == state

    assert packs(filesystem) == [(0, 19)]
    check_versions(filesystem, oldest=0, newest=VERSIONS)


def test_partition_with_a_corrupt_unfinished_pack_opens_and_keeps_its_loose_files(filesystem, state, caplog):
    documents = broken_off(filesystem, unlinked=[])
    replace_file(filesystem, pack_path(0, 9), b"".join(documents[:-1]))
    before = listing(filesystem)

    assert open_in_place(filesystem) == state

    assert listing(filesystem) == before
    assert "cannot finish packing versions 0 to 9" in caplog.text


def test_partition_opens_if_the_files_of_an_interrupted_packing_cannot_be_removed(filesystem, state):
    broken_off(filesystem, unlinked=[])
    failing = FailingFilesystem(filesystem)

    with failing.fail("remove", after=3):
        assert open_in_place(failing) == state

    assert 9 in loose(failing)
    check_versions(failing, oldest=0, newest=VERSIONS)


def test_pack_that_differs_from_the_loose_files_raises_damage_error(filesystem):
    documents = broken_off(filesystem, unlinked=[])
    documents[4] = sealed_again(documents[4], txn_id="broker-1:1:1")
    replace_file(filesystem, pack_path(0, 9), b"".join(documents))
    before = listing(filesystem)

    with pytest.raises(DamageError, match="delta version 4"):
        pack(filesystem, DIRECTORY, FIRST_PACK)

    assert listing(filesystem) == before


@pytest.mark.parametrize("damage", [lambda lines: lines[:-1], lambda lines: [*lines, b"{}\n"], lambda lines: [b"\n"]])
def test_pack_with_a_wrong_line_count_raises_and_removes_nothing(filesystem, damage):
    documents = broken_off(filesystem, unlinked=[])
    replace_file(filesystem, pack_path(0, 9), b"".join(damage(documents)))
    before = listing(filesystem)

    with pytest.raises(DamageError, match=r"compacted\.json"):
        pack(filesystem, DIRECTORY, FIRST_PACK)

    assert listing(filesystem) == before


# --- crashes and power cuts ---------------------------------------------------------------------------------------


def crashed_at(content, step):
    """Pack with a crash after `step` operations. Return the file system, or None if packing finished first."""
    failing = FailingFilesystem(content, sector_bytes=16)
    failing.crash_at(step)
    try:
        pack_all(failing)
    except Crashed:
        return failing
    return None


def steps_of_packing(content):
    failing = FailingFilesystem(content)
    pack_all(failing)
    return failing.steps


def check_left(filesystem, finished, state):
    """Check that all versions remain, that recovery works, and that packing again gives the same files."""
    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem) == state
    pack_all(filesystem)
    for name in filesystem.list_names(DELTA_LOG):
        if name.startswith("."):  # startup removes temporary files
            filesystem.remove(f"{DELTA_LOG}/{name}")
    assert listing(filesystem) == finished


@pytest.mark.slow
def test_packing_crash_at_any_operation_loses_nothing_and_can_resume(written):
    content, state = written
    finished = copy_of(content)
    pack_all(finished)
    steps = steps_of_packing(content)
    assert steps > 30

    for step in range(steps):
        check_left(crashed_at(content, step).after_kill(), listing(finished), state)
    assert crashed_at(content, steps) is None


@pytest.mark.sample(1)
@pytest.mark.parametrize("luck", [None, 1, 2, 3])
def test_packing_power_cut_at_any_operation_loses_nothing_and_can_resume(written, luck):
    content, state = written
    finished = copy_of(content)
    pack_all(finished)

    for step in range(steps_of_packing(content)):
        chance = None if luck is None else Random(1_000 * luck + step)
        check_left(crashed_at(content, step).after_power_cut(chance), listing(finished), state)


@pytest.fixture(scope="module")
def before_a_merge():
    """A table with nine packs of ten versions, whose next packing merges them into a pack of a hundred."""
    content, state = write_table(versions=110, checkpoint_interval=50)
    pack(content, DIRECTORY, *(PackPlan(first_version=first, last_version=first + 9) for first in range(0, 90, 10)))
    return content, state


@pytest.mark.sample(1)
@pytest.mark.parametrize("luck", [1, 2, 3])
def test_power_cut_during_a_merge_of_packs_loses_nothing_and_can_be_repaired(before_a_merge, luck):
    content, state = before_a_merge
    counting = FailingFilesystem(content)
    assert pack_all(counting, pack_versions=100) == [(0, 99)]

    for step in range(luck % 3, counting.steps, 3):
        failing = FailingFilesystem(content)
        failing.crash_at(step)
        with pytest.raises(Crashed):
            pack_all(failing, pack_versions=100)
        left = failing.after_power_cut(Random(1_000 * luck + step))

        assert [commit.version for commit in TableReader(left, DIRECTORY).versions()] == list(range(111))
        assert reopened_state(left) == state
        repair._Repair(left, DIRECTORY).execute(repair.plan_repair(left, repair.verify_table(left, DIRECTORY)).steps)
        pack_all(left, pack_versions=100)
        assert (packs(left), loose(left)) == ([(0, 99)], list(range(100, 111)))


# --- disk errors --------------------------------------------------------------------------------------------------


def test_full_disk_leaves_the_delta_log_unchanged(written):
    failing = FailingFilesystem(written[0])
    failing.capacity_bytes = failing.used_bytes + 100
    before = listing(failing)

    with pytest.raises(OSError, match="space") as rejected:
        pack(failing, DIRECTORY, FIRST_PACK)

    assert rejected.value.errno == errno.ENOSPC
    assert not isinstance(rejected.value, SyncFailedError)
    assert listing(failing) == before


@pytest.mark.parametrize("operation", ["sync", "sync_directory"])
def test_failed_sync_raises_sync_failed_and_removes_no_file(written, operation):
    failing = FailingFilesystem(written[0])
    failing.fail(operation)

    with pytest.raises(SyncFailedError):
        pack(failing, DIRECTORY, FIRST_PACK)

    assert loose(failing) == list(range(VERSIONS + 1))
    assert checkpoints(failing) == checkpoints(written[0])


@pytest.mark.parametrize("operation", ["create", "write_at", "link", "read_file", "list_names"])
def test_disk_error_leaves_the_delta_log_unchanged(written, operation):
    failing = FailingFilesystem(written[0])
    before = listing(failing)
    with failing.fail(operation), pytest.raises(OSError, match="Input/output error"):
        pack(failing, DIRECTORY, FIRST_PACK)

    assert listing(failing) == before


@pytest.mark.parametrize("after", [1, 2, 7])
def test_files_that_cannot_be_removed_are_removed_by_the_next_packing(written, after):
    failing = FailingFilesystem(written[0])
    with failing.fail("remove", after=after), pytest.raises(OSError, match="Input/output error"):
        pack(failing, DIRECTORY, FIRST_PACK)
    check_versions(failing, oldest=0, newest=VERSIONS)

    assert pack_all(failing) == [(0, 9), (10, 19)]
    check_versions(failing, oldest=0, newest=VERSIONS)


# --- concurrent readers -------------------------------------------------------------------------------------------


def test_reader_opened_before_packing_finds_every_version(filesystem):
    """A table handle from before a cleanup must keep working (delta-rs #3057)."""
    table = TableReader(filesystem, DIRECTORY)
    versions = table.versions()
    assert next(versions).version == 0

    pack_all(filesystem)

    assert [commit.version for commit in versions] == list(range(1, VERSIONS + 1))
    for version in (0, 9, 10, 19, 20, VERSIONS):
        assert len(list(table.read(as_of_version=version))) == version
    assert table.version_of(4).version == 5


def test_reader_relists_the_directory_once_after_packing(filesystem):
    watched = CountingFilesystem(filesystem)
    table = TableReader(watched, DIRECTORY)
    pack_all(filesystem)
    watched.clear()

    assert len(list(table.versions())) == VERSIONS + 1

    assert watched.names("list_names") == ["list_names"]


@pytest.mark.parametrize("moment", ["before_rename", "after_rename", "before_unlink"])
def test_reader_opened_during_packing_sees_every_version(filesystem, moment):
    points = {
        "before_rename": PACK_BEFORE_RENAME,
        "after_rename": PACK_AFTER_RENAME,
        "before_unlink": PACK_BEFORE_UNLINK,
    }
    armed = points[moment].arm(lambda: check_versions(filesystem, oldest=0, newest=VERSIONS))

    pack(filesystem, DIRECTORY, FIRST_PACK)

    assert armed.has_fired


def test_listing_taken_during_packing_is_repeated(filesystem):
    """The first listing misses the packs and most of the loose files that they replace."""
    pack_all(filesystem)
    torn = [name for name in filesystem.list_names(DELTA_LOG) if ".compacted." not in name]
    torn.append(f"{4:020d}.json")

    class Torn(CountingFilesystem):
        def list_names(self, directory):
            found = super().list_names(directory)
            return torn if len(self.names("list_names")) == 1 else found

    check_versions(Torn(filesystem), oldest=0, newest=VERSIONS)


def test_checkpoint_removed_during_open_triggers_one_relisting(filesystem):
    """In delta #1351, a cleanup removed the checkpoint between the listing and the read."""
    watched = CountingFilesystem(filesystem)

    def take_away(operation):
        if operation.name == "list_names" and not watched.names("list_names"):
            return
        if operation.name == "read_file" and filesystem.exists(checkpoint_path(32)):
            filesystem.remove(checkpoint_path(32))

    watched.before = take_away

    check_versions(watched, oldest=0, newest=VERSIONS)
    assert not filesystem.exists(checkpoint_path(32))


# --- corrupt packs ------------------------------------------------------------------------------------------------


def test_corrupt_line_loses_only_its_version(filesystem, state):
    pack_all(filesystem)
    content = bytearray(filesystem.read_file(pack_path(0, 9)))
    start = sum(len(line) + 1 for line in bytes(content).split(b"\n")[:5])
    content[start + 60] ^= 1
    replace_file(filesystem, pack_path(0, 9), bytes(content))

    delta_log = DeltaLogFiles(filesystem, DIRECTORY)
    with pytest.raises(DamageError, match=r"compacted\.json, delta version 5:"):
        delta_log.read_commit(5)
    for version in (*range(5), *range(6, VERSIONS + 1)):
        assert delta_log.read_commit(version)[0].commit.version == version
    assert len(list(TableReader(filesystem, DIRECTORY).read())) == VERSIONS
    assert reopened_state(filesystem) == state


def test_packed_copy_is_used_if_the_loose_file_is_corrupt(filesystem, state):
    broken_off(filesystem, unlinked=[])
    replace_file(filesystem, commit_path(5), b"")

    check_versions(filesystem, oldest=0, newest=VERSIONS)
    assert reopened_state(filesystem) == state


def test_loose_file_is_preferred_over_the_packed_copy(filesystem):
    documents = broken_off(filesystem, unlinked=[])
    documents[4] = sealed_again(documents[4], txn_id="broker-1:1:1")
    replace_file(filesystem, pack_path(0, 9), b"".join(documents))

    found, size = DeltaLogFiles(filesystem, DIRECTORY).read_commit(4)

    document = filesystem.read_file(commit_path(4))
    assert (found, size) == (decode_commit(document, path_hint="x"), len(document))
