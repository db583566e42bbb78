"""A member's directory under kills and power cuts, and the file system that a leader's broker writes to."""

import contextlib
from random import Random

import pytest

from exactlog.cluster.disk.member_file import MemberFile, read_member_file, write_member_file
from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.disk.replication_log import create_log
from exactlog.cluster.disk.snapshot import Snapshot
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.core.cluster.replication_log_format import (
    HEADER_BYTES,
    RECORD_OVERHEAD_BYTES,
    Entry,
    Put,
    Remove,
    Rename,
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


def empty_member():
    disk = MemoryFilesystem()
    create_log(disk, ROOT, sequence=1, epoch=1)
    write_member_file(disk, ROOT, MemberFile(cluster_name="c", history="h", node_id=1, directory_id="d", settled=1))
    return disk


def open_replica(disk, file_bytes=400):
    return Replica(disk, ROOT, read_member_file(disk, ROOT), min_in_sync=2, file_bytes=file_bytes)


def change_randomly(filesystem, chance):
    """Make one change of the kinds that the storage layer makes, on few names so that they are reused."""
    directory, name = f"{ROOT}/{chance.choice('xyz')}", chance.choice("ab")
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
    elif not filesystem.exists(target := f"{ROOT}/{chance.choice('xyz')}"):
        filesystem.rename(directory, target)


def random_entries(seed, steps=120):
    """Run random changes on a leader and on a plain file system, which must agree. Return entries and the result."""
    leader, plain, entries = open_replica(empty_member()), MemoryFilesystem(), []
    plain.make_directories(ROOT)

    def commit(changes):
        entries.append(Entry(leader.log.last + 1, 1, encode_changes(changes)))
        leader.append(entries[-1:], leader_committed=entries[-1].sequence)
        leader.apply_through(leader.state.committed)

    replicated = ReplicatedFilesystem(leader.filesystem, ROOT, commit)
    for step in range(steps):
        outcomes = []
        for filesystem in (plain, replicated):
            try:
                outcomes.append(change_randomly(filesystem, Random(f"{seed} {step}")))
            except OSError as error:
                outcomes.append(type(error))
        assert outcomes[0] == outcomes[1]
    replicated.sync_all()
    assert contents(leader.filesystem, ROOT) == contents(plain, ROOT)
    return entries, contents(plain, ROOT)


def follow(replica, entries, chance, synced):
    while rest := entries[replica.log.last - 1 :][: chance.randint(1, 3)]:
        replica.append(rest, leader_committed=rest[-1].sequence - chance.randint(0, 1))
        synced.append(replica.log.last)
        replica.apply_through(replica.state.committed)
        if chance.random() < 0.1:
            replica.applier.settle()
            replica.log.retire(settled=replica.applier.settled, keep_from=10**9, bytes_max=2000, age_ms_max=10**9)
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
        follow(open_replica(content), entries, chance, synced)
        assert contents(content, ROOT) == expected, seed


@pytest.mark.parametrize("seed", range(5))
def test_copy_taken_while_entries_are_applied_converges(seed):
    entries, expected = random_entries(seed)
    leader, follower, chance = open_replica(empty_member()), open_replica(empty_member()), Random(seed)
    follow(follower, entries[:10], chance, [])
    follow(leader, entries[: len(entries) // 2], chance, [])
    snapshot = Snapshot(leader)
    snapshot.take()
    follow(leader, entries, chance, [])
    follower.begin_copy()
    assert open_replica(follower.filesystem).tail.sequence == 0
    for part in snapshot.parts():
        follower.applier.apply_copy(part)
    follower.end_copy(sequence=snapshot.sequence, epoch=1)
    follow(follower, entries, chance, [])
    assert contents(follower.filesystem, ROOT) == expected


def test_copy_from_a_restarted_leader_may_already_include_the_next_entry():
    disk = FailingFilesystem(empty_member())
    leader, follower = open_replica(disk), open_replica(empty_member())
    last = Entry(3, 1, encode_changes([Write("a", 0, b"y"), Remove("a")]))
    leader.append([put(2, "a"), last], leader_committed=3)
    leader.apply_through(2)
    leader.applier.settle()
    leader.apply_through(3)
    snapshot = Snapshot(open_replica(disk.after_kill()))  # entry 3 is in doubt again, though it was applied
    snapshot.take()
    follower.begin_copy()
    for part in snapshot.parts():
        follower.applier.apply_copy(part)
    follower.end_copy(sequence=snapshot.sequence, epoch=1)
    follower.append([last], leader_committed=3)
    follower.apply_through(3)
    assert (snapshot.sequence, follower.applier.applied, contents(follower.filesystem, ROOT)) == (2, 3, {})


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


def test_hints_beyond_the_size_limit_are_deleted_oldest_first_unless_pinned():
    replica = open_replica(empty_member(), file_bytes=1)
    for sequence in range(2, 12):
        replica.append([put(sequence, "a")], leader_committed=sequence)
    replica.apply_through(11)
    replica.applier.settle()
    replica.log.retire(settled=11, keep_from=5, bytes_max=0, age_ms_max=10**9)
    assert (replica.log.read(4), replica.log.read(5)) == ([], [put(5, "a")])
    replica.log.retire(settled=11, keep_from=12, bytes_max=250, age_ms_max=10**9)
    assert [sequence for sequence in range(2, 12) if replica.log.read(sequence)] == [9, 10, 11]


@pytest.mark.parametrize("path", ["../x", "/etc/x", "a//b", "cluster/member.json", "lock", "", "a/./b"])
def test_entry_with_a_path_outside_the_replicated_files_is_rejected(path):
    for change in (Remove(path), Rename("a", path)):
        with pytest.raises(DecodeError):
            decode_changes(encode_changes([change]))
