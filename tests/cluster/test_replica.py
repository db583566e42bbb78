"""A member's directory under kills and power cuts, and the file system that a leader's broker writes to."""

import contextlib
from random import Random

import pytest
from msgspec import Struct, msgpack
from msgspec.structs import replace as replace_fields

from exactlog.cluster.disk.inspection import Inspection
from exactlog.cluster.disk.manifest_file import scan_files
from exactlog.cluster.disk.member_file import MemberFile, read_member_file, write_member_file
from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.disk.replication_log import create_log
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.core.cluster.hint_limits import HintLimits, NeededHints
from exactlog.core.cluster.manifest import Manifest
from exactlog.core.cluster.replication_log_format import (
    HEADER_BYTES,
    RECORD_OVERHEAD_BYTES,
    Entry,
    Put,
    Remove,
    Rename,
    Truncate,
    Write,
    decode_changes,
    encode_changes,
    print_log_name,
)
from exactlog.core.model.errors import DamageError, DecodeError, InvariantError
from exactlog.storage.fs.atomic_write import publish_new, remove_tree, replace
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.testing import Crashed, FailingFilesystem
from tests.cluster.support import contents

ROOT = "/data"
FIRST_LOG_FILE = f"{ROOT}/cluster/log/{print_log_name(2)}"


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    """Let the small files of these tests have several blocks."""
    for module in ("core.cluster.manifest", "core.cluster.manifest_format"):
        monkeypatch.setattr(f"exactlog.{module}.BLOCK_BYTES", 16)


def empty_member():
    disk = MemoryFilesystem()
    create_log(disk, ROOT, sequence=1, epoch=1)
    write_member_file(disk, ROOT, MemberFile(cluster_name="c", history="h", node_id=1, directory_id="d", settled=1))
    return disk


def open_replica(disk, file_bytes=400):
    return Replica(disk, ROOT, read_member_file(disk, ROOT), min_in_sync=2, file_bytes=file_bytes)


def change_randomly(filesystem, chance):
    """Make one change of the kinds that the storage layer makes, on few names so that they are reused."""
    directory, name = f"{ROOT}/topic={chance.choice('xyz')}", chance.choice("ab")
    path, content = f"{directory}/{name}", chance.randbytes(chance.randint(1, 40))
    kind = chance.choice(
        ["mkdir"] * 2 + ["write"] * 5 + ["truncate", "publish", "replace", "remove", "rmdir", "rename"]
    )
    if kind == "mkdir":
        filesystem.make_directories(directory)
    elif kind == "write":
        filesystem.open(path, create=True).write_at((content,), chance.randint(0, 30))
    elif kind == "truncate":
        filesystem.open(path).truncate(len(content))
    elif kind == "publish":
        publish_new(filesystem, directory, name, content, durable=True)
    elif kind == "replace":
        replace(filesystem, directory, name, content, durable=True)
    elif kind == "remove":
        filesystem.remove(path)
    elif kind == "rmdir":
        remove_tree(filesystem, directory)
    elif not filesystem.exists(target := f"{ROOT}/topic={chance.choice('xyz')}"):
        filesystem.rename(directory, target)


def random_entries(seed, steps=120):
    """Run random changes on a leader and on a plain file system, which must agree. Return entries and the result."""
    leader, plain, entries = open_replica(empty_member()), MemoryFilesystem(), []
    plain.make_directories(ROOT)

    def commit(changes):
        entries.append(Entry(leader.log.last + 1, 1, encode_changes(changes)))
        leader.append(entries[-1:], leader_committed=entries[-1].sequence)
        leader.apply_through(leader.state.committed)

    replicated = ReplicatedFilesystem(leader.files, commit)
    for step in range(steps):
        outcomes = []
        for filesystem in (plain, replicated):
            try:
                outcomes.append(change_randomly(filesystem, Random(f"{seed} {step}")))
            except OSError as error:
                outcomes.append(type(error))
        assert outcomes[0] == outcomes[1]
    replicated.sync_all()
    assert contents(leader.filesystem, ROOT) == contents(leader.files, ROOT) == contents(plain, ROOT)
    assert not leader.files.suspects
    return entries, contents(plain, ROOT)


def assert_manifest_describes_disk(replica):
    assert set(replica.files.manifest.snapshot()) == set(scan_files(replica.filesystem, ROOT))
    assert replica.files.manifest.digest == Manifest(scan_files(replica.filesystem, ROOT)).digest


def follow(replica, entries, chance, synced):
    while rest := entries[replica.log.last - 1 :][: chance.randint(1, 3)]:
        replica.append(rest, leader_committed=rest[-1].sequence - chance.randint(0, 1))
        synced.append(replica.log.last)
        replica.apply_through(replica.state.committed)
        if chance.random() < 0.1:
            replica.applier.settle()
            replica.log.retire(settled=replica.applier.settled, limits=HintLimits(bytes_max=2000, age_ms_max=10**9))
    replica.apply_through(replica.log.last)


@pytest.mark.parametrize(
    "seeds", [range(25), pytest.param(range(25, 1000), marks=pytest.mark.long)], ids=["few", "many"]
)
def test_follower_keeps_synced_entries_and_converges_after_repeated_crashes(seeds):
    for seed in seeds:
        entries, expected = random_entries(seed)
        chance, content, synced = Random(seed), empty_member(), [1]
        for _ in range(6):
            disk = FailingFilesystem(content, sector_bytes=16)
            disk.crash_at(chance.randint(1, 250))
            with contextlib.suppress(Crashed):
                replica = open_replica(disk)
                assert replica.log.last >= synced[-1], seed
                follow(replica, entries, chance, synced)
            content = chance.choice([disk.after_kill(), disk.after_power_cut(), disk.after_power_cut(chance)])
        replica = open_replica(content)
        follow(replica, entries, chance, synced)
        assert contents(content, ROOT) == expected, seed
        assert_manifest_describes_disk(replica)


@pytest.mark.parametrize("seed", range(5))
def test_copy_that_fetches_files_while_entries_are_applied_converges(seed):
    entries, expected = random_entries(seed)
    leader, follower, chance = open_replica(empty_member()), open_replica(empty_member()), Random(seed)
    follow(follower, entries[:10], chance, [])
    follow(leader, entries[: len(entries) // 2], chance, [])
    follower.install(Manifest(leader.files.manifest.snapshot()), sequence=leader.log.last, epoch=1, lead_from=0)
    assert open_replica(FailingFilesystem(follower.filesystem)).member.unfinished == "copy"
    for replica in (leader, follower):
        follow(replica, entries, chance, [])
    inspection = Inspection(follower.files)
    for path in follower.files.manifest.walk(""):
        inspection.correct_shape(path)
        for piece in filter(inspection.is_damaged, inspection.pieces(path)):
            inspection.write(piece, leader.files.read_on_disk(path, piece.size, piece.blocks.start))
    assert contents(follower.filesystem, ROOT) == expected
    assert follower.digest == leader.digest


@pytest.mark.parametrize("seed", range(10))
def test_first_manifest_of_a_crashed_member_of_format_1_converges(seed):
    """Older releases wrote no manifest, and their changes carry no CRCs."""
    entries, expected = random_entries(seed)
    for index, entry in enumerate(entries):
        changes = [
            replace_fields(each, crcs=None) if hasattr(each, "crcs") else each for each in decode_changes(entry.payload)
        ]
        entries[index] = Entry(entry.sequence, 1, encode_changes(changes))
    chance, disk = Random(seed), FailingFilesystem(empty_member(), sector_bytes=16)
    follow(open_replica(disk), entries[: len(entries) // 2], chance, [])
    content = disk.after_power_cut(chance)
    content.remove(f"{ROOT}/cluster/manifest")
    write_member_file(content, ROOT, replace_fields(read_member_file(content, ROOT), format=1))
    replica = open_replica(content)
    follow(replica, entries, chance, [])
    assert contents(content, ROOT) == expected
    assert_manifest_describes_disk(replica)


def test_changes_are_compatible_with_releases_that_know_no_crcs():
    class OlderTruncate(Struct, array_like=True, tag="truncate"):
        path: str
        size: int

    assert decode_changes(msgpack.encode([["write", "a", 1, b"x"]])) == [Write("a", 1, b"x")]
    assert msgpack.decode(encode_changes([Truncate("a", 1, b"crcs")]), type=list[OlderTruncate]) == [
        OlderTruncate("a", 1)
    ]


@pytest.mark.parametrize("is_fetched", [True, False])
def test_read_of_a_damaged_block_returns_another_members_bytes_or_fails(is_fetched):
    disk, content = FailingFilesystem(empty_member()), bytes(range(50))
    replica = open_replica(disk)
    replica.append([Entry(2, 1, encode_changes([Put("a", content)]))], leader_committed=2)
    replica.apply_through(2)
    disk.flip_bit(f"{ROOT}/a", 20, 0)
    file = replica.files.open(f"{ROOT}/a")
    assert (file.read_at(10, 3), file.read_at(99, 40), replica.files.suspects) == (content[3:13], content[40:], set())
    if is_fetched:
        replica.files.fetch = lambda blocks: content[blocks.start : blocks.stop]
        assert file.read_at(30, 5) == content[5:35]
    else:
        with pytest.raises(OSError, match="damaged"):
            file.read_at(30, 5)
    assert (replica.files.suspects, replica.files.has_failed_read) == ({"a"}, not is_fetched)


def test_append_to_a_truncated_file_is_noticed_although_it_restores_the_size():
    replica = open_replica(empty_member())
    replica.append(
        [Entry(2, 1, encode_changes([Put("a", b"xy")])), Entry(3, 1, encode_changes([Write("a", 2, b"z")]))],
        leader_committed=3,
    )
    replica.apply_through(2)
    replica.filesystem.open(f"{ROOT}/a").truncate(1)
    replica.apply_through(3)
    assert replica.files.suspects == {"a"}


def test_new_partitions_share_entries_and_need_no_rename():
    replica, entries = open_replica(empty_member()), []

    def commit(changes):
        entries.append(changes)
        replica.applier.apply(replica.applier.applied + 1, changes)

    replicated = ReplicatedFilesystem(replica.files, commit)
    replicated.make_directories(f"{ROOT}/.creating")
    for index in range(400):
        replicated.make_directories(f"{ROOT}/.creating/p{index}/log")
        publish_new(replicated, f"{ROOT}/.creating/p{index}/log", "0.json", b"%d" % index, durable=True)
        replicated.sync_directory(f"{ROOT}/.creating/p{index}")
        replicated.rename(f"{ROOT}/.creating/p{index}", f"{ROOT}/p{index}")
    replicated.sync_directory(ROOT)
    assert [len(changes) for changes in entries] == [1, 1002, 198]
    assert replica.filesystem.read_file(f"{ROOT}/p399/log/0.json") == b"399"


def put(sequence, name):
    return Entry(sequence, 1, encode_changes([Put(name, b"x")]))


def test_last_entry_is_not_applied_at_startup_and_can_be_dropped():
    disk = FailingFilesystem(empty_member())
    open_replica(disk).append([put(2, "committed"), put(3, "in-doubt")], leader_committed=1)
    replica = open_replica(disk)
    assert contents(disk, ROOT) == {"committed": b"x"}
    replica.drop_last()
    with pytest.raises(InvariantError):
        replica.drop_last()
    assert open_replica(disk.after_power_cut()).tail.sequence == 2


def test_accepted_epoch_survives_a_power_cut():
    disk = FailingFilesystem(empty_member())
    open_replica(disk).accept_epoch(7)
    assert not open_replica(disk.after_power_cut()).state.may_follow(6)


def test_corrupt_entry_before_a_later_write_is_reported_as_damage():
    disk = FailingFilesystem(empty_member())
    replica = open_replica(disk)
    for sequence in (2, 3):
        replica.append([put(sequence, "a")], leader_committed=1)
    disk.flip_bit(FIRST_LOG_FILE, HEADER_BYTES + RECORD_OVERHEAD_BYTES, 0)
    with pytest.raises(DamageError):
        open_replica(disk)


@pytest.mark.parametrize(
    ("limits", "first_kept"),
    [
        pytest.param({}, 9, id="size"),
        pytest.param({"age_ms_max": -(10**9)}, 11, id="age"),
        pytest.param({"needed": NeededHints(in_sync_from=5), "shortfall_bytes": 10**9}, 5, id="in sync"),
        pytest.param({"needed": NeededHints(copies=((5, 10**9),)), "age_ms_max": -(10**9)}, 5, id="large copy"),
        pytest.param({"needed": NeededHints(copies=((5, 100),))}, 8, id="small copy"),
        pytest.param({"needed": NeededHints(copies=((2, 10**9),)), "shortfall_bytes": 1}, 3, id="disk"),
    ],
)
def test_hints_beyond_their_limits_are_deleted_oldest_first(limits, first_kept):
    replica = open_replica(empty_member(), file_bytes=1)
    for sequence in range(2, 12):
        replica.append([put(sequence, "a")], leader_committed=sequence)
    replica.apply_through(11)
    replica.applier.settle()
    replica.log.retire(settled=11, limits=HintLimits(**{"bytes_max": 250, "age_ms_max": 10**9, **limits}))
    assert [sequence for sequence in range(2, 12) if replica.log.read(sequence)] == list(range(first_kept, 12))


@pytest.mark.parametrize("path", ["../x", "/etc/x", "a//b", "cluster/member.json", "lock", "", "a/./b"])
def test_entry_with_a_path_outside_the_replicated_files_is_rejected(path):
    for change in (Remove(path), Rename("a", path)):
        with pytest.raises(DecodeError):
            decode_changes(encode_changes([change]))
