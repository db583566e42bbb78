"""The state of a `FailingFilesystem` after a power cut, a kill, a full disk or an I/O error."""

import errno
from concurrent.futures import ThreadPoolExecutor
from random import Random

import pytest

from exactlog.testing import Crashed, FailingFilesystem, Operation
from exactlog.testing.fs.operation_log import STEPS
from tests.support.file_trees import files_below, make_directories, tree, written

SEEDS = range(300)


@pytest.fixture
def files():
    """A file system with two durable directories."""
    files = FailingFilesystem()
    make_directories(files, "/d", "/e")
    files.clear()
    return files


def found_names(files, directory, seeds=SEEDS):
    """Return each directory listing that a power cut leaves, over all seeds."""
    return {tuple(sorted(files.after_power_cut(Random(seed)).list_names(directory))) for seed in seeds}


def found_contents(files, path, seeds=SEEDS):
    """Return each file content that a power cut leaves, over all seeds."""
    return {files.after_power_cut(Random(seed)).read_file(path) for seed in seeds}


# --- file contents after a power cut ------------------------------------------------------------------------------


def test_only_synced_bytes_under_synced_names_are_durable(files):
    synced = written(files, "/d/synced", b"certain")
    written(files, "/d/no bytes", b"lost", synced=False)
    files.sync_directory("/d")
    synced.write_at((b" and more",), 7)
    written(files, "/d/no name", b"bytes")

    assert tree(files.after_power_cut()) == {"/d": None, "/e": None, "/d/no bytes": b"", "/d/synced": b"certain"}


def test_sync_all_makes_bytes_and_names_below_a_directory_durable(files):
    make_directories(files, "/d/f")
    written(files, "/d/f/a", b"certain", synced=False)
    written(files, "/d/b", b"too", synced=False)
    written(files, "/e/c", b"lost", synced=False)

    files.sync_all("/d")

    found = {"/d": None, "/d/b": b"too", "/d/f": None, "/d/f/a": b"certain", "/e": None}
    assert tree(files.after_power_cut()) == found


def test_failed_sync_all_drops_all_unsynced_changes_below_the_directory(files):
    written(files, "/d/a", b"lost", synced=False)
    with pytest.raises(OSError, match="Input/output error"), files.fail("sync_all"):
        files.sync_all("/d")
    files.sync_all("/d")

    assert files.after_power_cut().list_names("/d") == []


def test_after_power_cut_does_not_change_the_original(files):
    file = written(files, "/d/a", b"lost", synced=False)
    files.after_power_cut()
    files.after_power_cut(Random(1))

    assert file.read_at(10, 0) == b"lost"
    assert files.list_names("/d") == ["a"]
    assert "after_power_cut" not in str(files.operations)


def test_unsynced_write_tears_at_sector_boundaries_and_lost_sectors_are_zeros(files):
    file = written(files, "/d/a")
    files.sync_directory("/d")
    a, b, zeros = b"a" * 512, b"b" * 100, bytes(512)
    file.write_at((a + b,), 0)

    assert found_contents(files, "/d/a") == {b"", a, zeros, a + b, a + bytes(100), zeros + b, bytes(612)}


def test_later_write_may_survive_when_an_earlier_one_is_lost(files):
    file = written(files, "/d/a")
    files.sync_directory("/d")
    file.write_at((b"1" * 512,), 0)
    file.write_at((b"2" * 512,), 512)

    assert bytes(512) + b"2" * 512 in found_contents(files, "/d/a")


def test_writes_to_one_sector_survive_in_order(files):
    file = written(files, "/d/a", b"----")
    files.sync_directory("/d")
    file.write_at((b"1",), 0)
    file.write_at((b"2",), 1)

    assert found_contents(files, "/d/a") == {b"----", b"1---", b"12--"}


def test_unsynced_truncation_may_be_lost_or_leave_zeros(files):
    file = written(files, "/d/a", b"12345")
    files.sync_directory("/d")
    file.truncate(2)

    assert files.after_power_cut().read_file("/d/a") == b"12345"
    assert found_contents(files, "/d/a") == {b"12345", b"12", b"12\0\0\0"}


def test_synced_truncation_never_restores_the_old_bytes(files):
    file = written(files, "/d/a", b"12345")
    files.sync_directory("/d")
    file.truncate(2)
    file.sync_data()
    file.truncate(5)

    assert found_contents(files, "/d/a") == {b"12", b"12\0\0\0"}


def test_smaller_sectors_tear_smaller_writes():
    files = FailingFilesystem(sector_bytes=4)
    file = written(files, "/a")
    files.sync_directory("/")
    file.write_at((b"123456",), 0)

    assert {b"", b"1234", b"\0\0\0\0", b"\0\0\0\x0056", b"123456"} <= found_contents(files, "/a")


@pytest.mark.parametrize("sync", ["sync", "sync_data"])
def test_sync_covers_bytes_and_size_written_through_any_handle(files, sync):
    file = written(files, "/d/a", b"12345", synced=False)
    file.write_at((b"end",), 2_000)
    getattr(files.open("/d/a"), sync)()
    files.sync_directory("/d")

    assert found_contents(files, "/d/a") == {file.read_at(3_000, 0)}


def test_file_sync_does_not_make_its_name_durable(files):
    written(files, "/d/a", b"bytes")

    assert files.after_power_cut().list_names("/d") == []


# --- directory entries after a power cut --------------------------------------------------------------------------


def test_unsynced_directory_entries_survive_independently(files):
    written(files, "/d/old")
    files.sync_directory("/d")
    written(files, "/d/new")
    files.remove("/d/old")

    assert files.after_power_cut().list_names("/d") == ["old"]
    assert found_names(files, "/d") == {("old",), ("new",), ("new", "old"), ()}


def test_replaced_name_refers_to_the_old_or_the_new_file(files):
    written(files, "/d/a", b"old")
    files.sync_directory("/d")
    written(files, "/d/b", b"new")
    files.rename("/d/b", "/d/a")

    assert found_contents(files, "/d/a") == {b"old", b"new"}


def test_rename_may_leave_both_names_but_never_neither(files):
    written(files, "/d/a", b"x")
    files.sync_directory("/d")
    files.rename("/d/a", "/d/b")

    assert found_names(files, "/d") == {("a",), ("b",), ("a", "b")}


@pytest.mark.parametrize(
    ("synced", "found"),
    [
        ([], {("a",), ("b",), ("a", "b")}),
        (["/e"], {("b",), ("a", "b")}),
        (["/d"], {("b",), ()}),
        (["/d", "/e"], {("b",)}),
    ],
)
def test_rename_across_directories_loses_the_file_only_if_just_the_source_is_synced(files, synced, found):
    written(files, "/d/a", b"x")
    files.sync_directory("/d")
    files.rename("/d/a", "/e/b")
    for directory in synced:
        files.sync_directory(directory)

    cuts = [files.after_power_cut(Random(seed)) for seed in SEEDS]

    assert {(*cut.list_names("/d"), *cut.list_names("/e")) for cut in cuts} == found


def test_repeatedly_renamed_file_survives_under_one_of_its_names(files):
    written(files, "/d/a", b"x")
    files.sync_directory("/d")
    for source, target in [("/d/a", "/e/b"), ("/e/b", "/d/c"), ("/d/c", "/d/a"), ("/d/a", "/e/d")]:
        files.rename(source, target)
        written(files, source)

    for seed in SEEDS:
        assert b"x" in tree(files.after_power_cut(Random(seed))).values()


def test_hard_links_still_share_one_file_after_a_power_cut(files):
    file = written(files, "/d/a", b"x" * 2_000)
    files.link("/d/a", "/e/b")
    for directory in ("/d", "/e"):
        files.sync_directory(directory)
    file.write_at((b"y" * 2_000,), 0)

    for seed in SEEDS:
        left = files.after_power_cut(Random(seed))
        left.open("/d/a").write_at((b"!",), 5)
        assert left.read_file("/d/a") == left.read_file("/e/b")


def test_renamed_directory_survives_under_one_name_with_its_contents(files):
    files.make_directories("/d/sub")
    written(files, "/d/sub/a", b"x")
    for directory in ("/d/sub", "/d"):
        files.sync_directory(directory)
    files.rename("/d/sub", "/e/sub")

    assert files.after_power_cut().read_file("/d/sub/a") == b"x"
    cuts = [tree(files.after_power_cut(Random(seed))) for seed in SEEDS]
    assert {tuple(path for path, content in cut.items() if content) for cut in cuts} == {
        ("/d/sub/a",),
        ("/e/sub/a",),
    }
    files.sync_directory("/e")
    assert tree(files.after_power_cut()) == {"/d": None, "/e": None, "/e/sub": None, "/e/sub/a": b"x"}


def test_directory_with_an_unsynced_name_may_be_lost_with_its_contents(files):
    files.make_directories("/d/sub")
    written(files, "/d/sub/a")
    files.sync_directory("/d/sub")

    assert files.after_power_cut().list_names("/d") == []
    assert found_names(files, "/d") == {(), ("sub",)}


def test_file_moved_out_of_a_removed_directory_survives(files):
    files.make_directories("/d/sub")
    written(files, "/d/sub/a", b"x")
    for directory in ("/d/sub", "/d"):
        files.sync_directory(directory)
    files.rename("/d/sub/a", "/e/a")
    files.remove_directory("/d/sub")

    cuts = [tree(files.after_power_cut(Random(seed))) for seed in SEEDS]
    assert all(b"x" in cut.values() for cut in cuts)
    assert {"/d": None, "/e": None, "/e/a": b"x"} in cuts


def test_directory_moved_into_a_renamed_directory_survives_inside_it(files):
    written(files, "/d/a", b"x")
    files.sync_directory("/d")
    files.rename("/d", "/e/d")
    files.sync_directory("/e")
    files.rename("/e", "/f")

    cuts = [files_below(files.after_power_cut(Random(seed))) for seed in SEEDS]
    assert {tuple(cut) for cut in cuts} == {("/e/d/a",), ("/f/d/a",)}


def test_renamed_directory_survives_when_its_old_name_is_reused(files):
    written(files, "/d/a", b"x")
    files.sync_directory("/d")
    files.rename("/d", "/new")
    for name in ("/f", "/g"):
        files.make_directories("/d")
        files.rename("/d", name)

    for seed in SEEDS:
        assert list(files_below(files.after_power_cut(Random(seed))).values()) == [b"x"]


# --- state after a kill --------------------------------------------------------------------------------------------


def test_kill_preserves_all_completed_operations(files):
    file = written(files, "/d/a", b"x" * 2_000, synced=False)
    file.truncate(1_500)
    files.link("/d/a", "/e/b")
    files.rename("/d/a", "/e/a")
    files.make_directories("/e/sub")
    files.rename("/e/sub", "/d/sub")

    assert tree(files.after_kill()) == tree(files)
    assert tree(files)["/e/b"] == b"x" * 1_500


def test_filesystem_created_from_a_crash_state_is_a_durable_copy(files):
    written(files, "/d/a", b"x", synced=False)
    files.link("/d/a", "/d/b")
    left = files.after_kill()
    again = FailingFilesystem(left)

    assert tree(again.after_power_cut()) == tree(left) == tree(files)
    again.open("/d/a").write_at((b"!",), 0)
    assert again.read_file("/d/b") == b"!"
    assert left.read_file("/d/a") == b"x"


# --- failures ------------------------------------------------------------------------------------------------------


def test_injected_failure_respects_path_pattern_times_and_after(files):
    file = written(files, "/d/a", b"12345")
    other = written(files, "/d/b", b"12345")
    failure = files.fail("read_at", path_pattern="*/a", error=errno.ENOMEM, times=2, after=1)

    assert file.read_at(5, 0) == b"12345"
    for _ in range(2):
        assert other.read_at(5, 0) == b"12345"
        with pytest.raises(OSError, match="Cannot allocate memory: '/d/a'"):
            file.read_at(5, 0)
    assert file.read_at(5, 0) == b"12345"
    assert failure.count == 2


def test_unlimited_failure_lasts_until_it_is_removed(files):
    with files.fail("list_names", "make_directories", times=None):
        for rejected in (files.list_names, files.make_directories) * 3:
            with pytest.raises(OSError, match="Input/output error"):
                rejected("/d")

    assert files.list_names("/d") == []


@pytest.mark.parametrize(
    ("name", "carry_out"),
    [
        ("create", lambda files: files.open("/d/new", create=True)),
        ("open", lambda files: files.open("/d/a")),
        ("write_at", lambda files: files.open("/d/a").write_at((b"x",), 0)),
        ("truncate", lambda files: files.open("/d/a").truncate(0)),
        ("make_directories", lambda files: files.make_directories("/d/new")),
        ("remove", lambda files: files.remove("/d/a")),
        ("remove_directory", lambda files: files.remove_directory("/e")),
        ("rename", lambda files: files.rename("/d/a", "/d/b")),
        ("link", lambda files: files.link("/d/a", "/d/b")),
        ("read_file", lambda files: files.read_file("/d/a")),
        ("file_size", lambda files: files.file_size("/d/a")),
        ("size", lambda files: files.open("/d/a").size()),
    ],
)
def test_failed_operation_changes_nothing_and_can_be_retried(files, name, carry_out):
    written(files, "/d/a", b"kept")
    before = tree(files)
    files.fail(name)

    with pytest.raises(OSError, match="Input/output error"):
        carry_out(files)
    assert tree(files) == before
    carry_out(files)


def test_fail_rejects_unknown_or_unsupported_operations(files):
    for names in (["fsync"], ["read_at", "exists"], []):
        with pytest.raises(ValueError, match="sync_directory"):
            files.fail(*names)


@pytest.mark.parametrize("sync", ["sync", "sync_data"])
def test_sync_after_a_failed_sync_succeeds_without_persisting_the_bytes(files, sync):
    file = written(files, "/d/a", b"old")
    files.sync_directory("/d")
    file.write_at((b"new and longer",), 0)
    files.fail(sync)
    with pytest.raises(OSError, match="Input/output error"):
        getattr(file, sync)()

    getattr(file, sync)()

    assert file.read_at(20, 0) == b"new and longer"
    assert files.after_power_cut().read_file("/d/a") == b"old"
    assert b"new and longer" in found_contents(files, "/d/a")


def test_sector_rewritten_after_a_failed_sync_is_persisted_by_the_next_sync():
    files = FailingFilesystem(sector_bytes=4)
    file = written(files, "/a", b"----")
    files.sync_directory("/")
    file.write_at((b"12345678",), 0)
    with pytest.raises(OSError, match="Input/output error"), files.fail("sync"):
        file.sync()
    file.write_at((b"5",), 4)
    file.sync()

    assert files.after_power_cut().read_file("/a") == b"----5678"
    assert found_contents(files, "/a") == {b"----5678", b"12345678"}


def test_directory_sync_after_a_failed_one_does_not_persist_earlier_names(files):
    written(files, "/d/a")
    files.fail("sync_directory")
    with pytest.raises(OSError, match="Input/output error"):
        files.sync_directory("/d")
    files.sync_directory("/d")
    assert found_names(files, "/d") == {(), ("a",)}

    files.rename("/d/a", "/d/b")
    files.sync_directory("/d")
    assert found_names(files, "/d") == {("b",)}


def test_sync_failed_by_the_before_hook_also_drops_its_bytes(files):
    file = written(files, "/d/a", b"x", synced=False)
    files.sync_directory("/d")

    def reject(operation):
        raise OSError(errno.EIO, operation.name)

    files.before = reject
    with pytest.raises(OSError, match="sync_data"):
        file.sync_data()
    files.before = lambda operation: None
    file.sync_data()

    assert files.after_power_cut().read_file("/d/a") == b""


# --- a full disk ---------------------------------------------------------------------------------------------------


def test_write_to_a_nearly_full_disk_is_partial(files):
    files.capacity_bytes = 8
    file = written(files, "/d/a", b"12345")
    with pytest.raises(OSError, match="No space left on device"):
        file.write_at((b"678", b"9"), 5)

    assert file.read_at(20, 0) == b"12345678"
    assert files.used_bytes == 8


def test_operations_that_need_no_space_succeed_on_a_full_disk(files):
    file = written(files, "/d/a", b"12345")
    files.capacity_bytes = files.used_bytes
    file.write_at((b"!",), 0)
    file.sync()
    files.rename("/d/a", "/d/b")

    assert files.read_file("/d/b") == b"!2345"


def test_creating_or_growing_files_fails_on_a_full_disk(files):
    written(files, "/d/a", b"12345")
    files.capacity_bytes = files.used_bytes

    for rejected in (
        lambda: files.open("/d/new", create=True),
        lambda: files.make_directories("/d/new"),
        lambda: files.link("/d/a", "/d/new"),
        lambda: files.open("/d/a").truncate(6),
        lambda: files.open("/d/a").write_at((b"x",), 7),
    ):
        with pytest.raises(OSError, match="No space left on device"):
            rejected()
    assert tree(files) == {"/d": None, "/e": None, "/d/a": b"12345"}


def test_remove_truncate_and_more_capacity_free_space(files):
    files.capacity_bytes = 10
    first, second = written(files, "/d/a", b"12345"), written(files, "/d/b", b"12345")
    files.remove("/d/a")
    second.write_at((b"67890",), 5)
    with pytest.raises(OSError, match="No space left on device"):
        second.write_at((b"!",), 10)

    second.truncate(9)
    second.write_at((b"!",), 9)
    files.capacity_bytes = 11
    second.write_at((b"!",), 10)

    assert files.read_file("/d/b") == b"123456789!!"
    assert first.read_at(5, 0) == b"12345"


def test_hard_links_use_no_extra_space(files):
    written(files, "/d/a", b"12345")
    files.link("/d/a", "/d/b")

    assert files.used_bytes == 5


# --- flipped bits --------------------------------------------------------------------------------------------------


def test_flipped_bit_is_read_back_and_survives_a_power_cut(files):
    file = written(files, "/d/a", b"AAAA")
    files.sync_directory("/d")
    file.write_at((b"BB",), 1)
    files.flip_bit("/d/a", 0, 0)
    files.flip_bit("/d/a", 2, 7)

    assert file.read_at(4, 0) == b"@B\xc2A"
    assert found_contents(files, "/d/a") == {b"@A\xc1A", b"@B\xc2A"}


def test_flip_random_bit_returns_the_flipped_position(files):
    file = written(files, "/d/a", bytes(100))
    byte, bit = files.flip_random_bit("/d/a", Random(1))

    assert file.read_at(100, 0) == bytes(byte) + bytes((1 << bit,)) + bytes(99 - byte)
    assert files.flip_random_bit("/d/a", Random(2)) != (byte, bit)


def test_bit_flip_in_an_empty_or_missing_file_is_rejected(files):
    written(files, "/d/a")

    for rejected in (lambda: files.flip_bit("/d/a", 0, 0), lambda: files.flip_random_bit("/d/a", Random(1))):
        with pytest.raises(ValueError, match="/d/a"):
            rejected()
    with pytest.raises(FileNotFoundError):
        files.flip_bit("/d/missing", 0, 0)


# --- steps, crashes and held syncs ---------------------------------------------------------------------------------


def test_operations_are_recorded_in_order_with_their_byte_counts(files):
    file = files.open("/d/a", create=True)
    file.write_at((b"12", b"345"), 0)
    file.read_at(10, 3)
    files.read_file("/d/a")
    files.link("/d/a", "/e/a")
    files.sync_directory("/e")

    assert files.operations == [
        Operation("create", "/d/a"),
        Operation("write_at", "/d/a", 5),
        Operation("read_at", "/d/a", 2),
        Operation("read_file", "/d/a", 5),
        Operation("link", "/e/a"),
        Operation("sync_directory", "/e"),
    ]
    assert files.bytes_read == 7
    assert files.steps == 4
    assert files.names("link", "create") == ["create", "link"]


def test_before_hook_sees_the_state_before_the_operation(files):
    seen = []

    def look(operation):
        files.before = lambda operation: None
        seen.append((operation, files.exists("/d/a")))

    files.before = look
    files.open("/d/a", create=True)

    assert seen == [(Operation("create", "/d/a"), False)]


def steps(files):
    file = files.open("/d/a", create=True)
    file.write_at((b"x",), 0)
    file.read_at(1, 0)
    file.truncate(0)
    file.sync_data()
    file.sync()
    files.link("/d/a", "/e/a")
    files.rename("/e/a", "/e/b")
    files.remove("/d/a")
    files.make_directories("/d/sub")
    files.sync_directory("/d")
    files.remove_directory("/d/sub")


def test_crash_can_happen_at_any_mutating_operation_and_stops_all_later_ones(files):
    dry, states = FailingFilesystem(files.after_kill()), []
    dry.before = lambda operation: states.append(tree(dry.after_kill())) if operation.name in STEPS else None
    steps(dry)
    assert dry.steps == len(states) == 11

    for step, state in enumerate(states):
        crashing = FailingFilesystem(files.after_kill())
        crashing.crash_at(step)
        with pytest.raises(Crashed):
            steps(crashing)
        assert crashing.steps == step
        for rejected in (crashing.list_names, crashing.remove_directory, crashing.sync_directory):
            with pytest.raises(Crashed):
                rejected("/e")
        assert tree(crashing.after_kill()) == state


def test_crash_fails_operations_in_other_threads(files):
    file = written(files, "/d/a", b"x", synced=False)
    files.sync_directory("/d")
    with ThreadPoolExecutor(1) as threads:
        with files.syncs_held():
            syncing = threads.submit(file.sync)
            files.wait_for_sync()
            files.crash_at(0)
            with pytest.raises(Crashed):
                files.remove("/d/a")
        with pytest.raises(Crashed):
            syncing.result()

    assert files.after_power_cut().read_file("/d/a") == b""


@pytest.mark.parametrize("sync", ["sync", "sync_data", "sync_directory"])
def test_held_sync_completes_when_it_is_released(files, sync):
    file = written(files, "/d/a", b"x", synced=False)
    with ThreadPoolExecutor(1) as threads:
        with files.syncs_held():
            syncing = threads.submit((lambda: files.sync_directory("/d")) if "dir" in sync else getattr(file, sync))
            files.wait_for_sync()
            assert not syncing.done()
            assert file.read_at(1, 0) == b"x"
            assert tree(files.after_power_cut()) == {"/d": None, "/e": None}
        syncing.result()
        file.sync()


def test_wait_for_sync_times_out(files):
    with files.syncs_held(), pytest.raises(TimeoutError):
        files.wait_for_sync(timeout_s=0)


def test_filesystem_is_thread_safe(files):
    def work(number):
        file = files.open(f"/d/{number % 5}", create=True)
        file.write_at((b"%d" % number,), number)
        file.sync()
        files.sync_directory("/d")
        if number % 7 == 0:
            files.after_power_cut(Random(number))

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(work, range(300)))

    assert tree(files.after_power_cut()) == tree(files)
