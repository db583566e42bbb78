"""Scripted failures in the simulation. Each one needs one check of the protocol, and fails if that check is removed."""

import math

import pytest
from msgspec.structs import replace

from exactlog.cluster.disk.inspection import Inspection
from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.protocol.feed import _Feed
from exactlog.cluster.protocol.leader import Leader
from exactlog.cluster.protocol.member import Member
from exactlog.cluster.protocol.repairer import Repairer
from exactlog.core.cluster.link_format import Health
from exactlog.core.cluster.manifest import Checksums
from exactlog.core.cluster.member import Tail
from exactlog.core.cluster.progress import Progress
from exactlog.core.model.errors import DamageError
from exactlog.storage import partition_store
from exactlog.storage.fault_points import PACK_BEFORE_UNLINK
from tests.cluster.simulation import damage, network
from tests.cluster.simulation.workload import ROOT
from tests.cluster.simulation.world import NODE_IDS, Disk, simulated

pytestmark = pytest.mark.same_on_either


def warm_up(world):
    """Node 1 leads, and node 2 is the one that gets damaged."""
    world.victim = 2
    world.run_until(lambda: world.in_sync == [1, 2, 3] and len(world.applied) > 40)
    assert world.leader == 1


def write(world, count):
    wanted = world.acknowledged + count
    world.run_until(lambda: world.acknowledged >= wanted, step_s=0.001)


def stop_all(world):
    for node_id in NODE_IDS:
        world.stop(node_id, is_silent=False)


def lead_with(world, node_id):
    """Start a member so that it tries to take over first, and the others a little later."""
    for each in NODE_IDS:
        world.start(each, delay_s=0 if each == node_id else 1)


def flipped_bits_on_the_next_leader(world):
    stop_all(world)
    with damage.instantly(world.disks[2]) as disk:
        for name, content in world.files(2).items():
            if content and name.endswith((".log", ".json")):
                disk.flip_bit(f"{ROOT}/{name}", len(content) // 2, 0)
    lead_with(world, 2)
    write(world, 10)


def flipped_bit_that_nothing_reads(world):
    world.finish()
    world.damage(damage.flip_bit, ".log")


def extra_file_in_a_partition(world):
    world.finish()
    with damage.instantly(world.disks[2]) as disk:
        disk.open(f"{ROOT}/topic=a-part=0/_delta_log/{999:020d}.json", create=True)


def missing_file_keeps_a_member_out_of_the_set(world):
    world.finish()
    world.stop(2, is_silent=False)
    world.run_until(lambda: world.in_sync == [1, 3])
    with damage.instantly(world.disks[2]) as disk:
        disk.remove(damage.pick_file(disk, world.chance, ".log"))
    world.slow_until[2] = world.scheduler.now + 5, 0.5  # so that the repair takes longer than catching up
    world.start(2)
    world.run_until(lambda: 2 in world.in_sync, step_s=0.01)
    assert world.files(2) == world.files(1)
    assert not world.replicas[2].member.unfinished


def first_manifest_with_a_damaged_file(world):
    world.finish()
    world.trust_damaged_files()


def first_manifest_with_a_damaged_file_on_the_next_leader(world):
    world.finish()
    world.trust_damaged_files()
    stop_all(world)
    lead_with(world, 2)
    world.run_until(lambda: world.leader == 2)


def old_snapshot_and_an_outdated_peer(world):
    world.stop(3, is_silent=False)
    world.run_until(lambda: world.in_sync == [1, 2])
    world.take_snapshot()
    write(world, 5)
    world.scheduler.run_for(6)  # the leader stores its position
    stop_all(world)
    world.disks[2] = Disk(world.snapshot)
    for node_id, delay_s in ((2, 0), (3, 0), (1, 15)):
        world.start(node_id, delay_s=delay_s)
    world.scheduler.run_for(15)


def snapshot_from_just_before_a_member_left(world):
    write(world, 1)
    world.run_until(lambda: world.replicas[1].state.committed == world.replicas[1].state.last, step_s=0.001)
    world.take_snapshot()
    world.stop(3, is_silent=False)
    write(world, 6)
    stop_all(world)
    world.disks[2] = Disk(world.snapshot)
    for node_id, delay_s in ((2, 0), (3, 0), (1, 15)):
        world.start(node_id, delay_s=delay_s)
    world.scheduler.run_for(15)


def snapshot_newer_than_the_stored_position(world):
    world.network.prompt_fraction = 1  # a change of the in-sync set would store a newer position
    stored = world.cluster.committed
    world.run_until(lambda: world.cluster.committed != stored, step_s=0.01)
    write(world, 2)
    world.take_snapshot()
    write(world, 6)
    stop_all(world)
    world.disks[2] = Disk(world.snapshot)
    lead_with(world, 2)
    world.run_until(lambda: world.leader == 2)
    world.run_until(lambda: world.leader != 2, seconds_max=10)


def corrupt_last_entry_that_no_follower_knows_to_be_committed(world):
    write(world, 1)
    stop_all(world)
    assert world.replicas[3].state.committed < world.replicas[1].state.committed
    with damage.instantly(world.disks[2]) as disk:
        path = f"{ROOT}/cluster/log/{max(disk.list_names(f'{ROOT}/cluster/log'))}"
        disk.flip_bit(path, len(disk.read_file(path).rstrip(b"\0")) - 1, 0)
    for node_id, delay_s in ((2, 0), (3, 1), (1, 8)):
        world.start(node_id, delay_s=delay_s)
    world.scheduler.run_for(8)


def first_manifest_on_a_leader_that_restarts_without_a_third_member(world):
    """A restarted leader has no digest until its last entry commits, so no follower could reject that entry."""
    world.finish()
    world.trust_damaged_files()
    healthy, world.is_loaded = world.files(3), True
    for _ in range(2):
        stop_all(world)
        world.start(2)
        world.start(3, delay_s=1)
        world.scheduler.run_for(4)
        assert world.leader == 2
    assert world.files(3) == healthy
    world.start(1)


def commit_without_notifying_node_3(world):
    leader, follower = world.replicas[1], world.replicas[3]
    world.run_until(lambda: follower.state.committed < leader.applier.applied == leader.state.last, step_s=0.001)


def leave_an_entry_in_doubt(world, *, holders):
    """Stop nodes 1 and 2 while only some members have the last entry, and let node 3 take over."""
    commit_without_notifying_node_3(world)
    world.network.cut_until.update({(1, each): world.scheduler.now + 3 for each in NODE_IDS if each not in holders})

    def is_in_doubt():
        ahead = [each for each in NODE_IDS if world.replicas[each].log.last > world.replicas[2].log.last]
        return ahead == holders

    world.run_until(is_in_doubt, step_s=0.001, seconds_max=1)
    fail_over_to_node_3(world)


def fail_over_to_node_3(world):
    for node_id in (1, 2):
        world.stop(node_id, is_silent=True)
    world.run_until(lambda: world.leader == 3)
    assert world.in_sync == [2, 3]


def assert_node_1_replaces_node_2(world):
    world.start(1)
    before = world.acknowledged
    world.run_until(lambda: world.acknowledged > before, seconds_max=10)
    world.start(2)


def entry_in_doubt_and_a_first_manifest_with_a_damaged_file(world):
    leave_an_entry_in_doubt(world, holders=[1, 3])
    world.is_loaded = False  # the workload might delete the damaged file
    world.replicas[2].applier.settle()  # a replay of the log might rewrite it
    world.upgrade_with_damage()
    for node_id in (1, 2):
        world.start(node_id)


def entry_in_doubt_on_the_only_reachable_follower(world):
    leave_an_entry_in_doubt(world, holders=[1, 3])
    assert_node_1_replaces_node_2(world)


def entry_that_only_the_old_leader_has(world):
    leave_an_entry_in_doubt(world, holders=[1])
    assert_node_1_replaces_node_2(world)


def entry_that_only_the_old_leader_knows_to_be_committed(world):
    commit_without_notifying_node_3(world)
    fail_over_to_node_3(world)
    world.replicas[1].applier.settle()
    assert_node_1_replaces_node_2(world)


def temporary_files_of_interrupted_writes(world):
    world.finish()
    world.stop(2, is_silent=False)
    for directory in (ROOT, f"{ROOT}/topic=a-part=0/_delta_log"):
        world.disks[2].open(f"{directory}/.interrupted.tmp", create=True)
    world.start(2)


def leader_that_dies_while_packing_a_partition_that_stays_idle(world):
    """The pack is committed, but the removal of the files that it replaces is not."""
    armed = PACK_BEFORE_UNLINK.arm(lambda: world.scheduler.sleep(1))
    try:
        world.run_until(lambda: armed.has_fired)
    finally:
        PACK_BEFORE_UNLINK.disarm()
    world.is_loaded = False
    world.kill(1)


def leader_that_resumes_unaware_of_its_successor(world):
    write(world, 1)
    world.processes[1].frozen_until = world.scheduler.now + 3.5  # past the takeover, but before it would resign
    for other in (network.ETCD, 2, 3):
        world.network.cut_until.update(dict.fromkeys([(1, other), (other, 1)], world.scheduler.now + 6))
    write(world, 1)
    assert world.leader != 1
    world.scheduler.run_for(6)


def assert_keeps_its_speed(world):
    """After one pause, the set stays the same and entries commit at about the usual rate."""
    world.scheduler.run_for(15)
    before, sets = len(world.applied), set()
    for _ in range(80):
        world.scheduler.run_for(0.25)
        sets.add(tuple(world.in_sync))
    assert len(sets) == 1
    assert len(world.applied) - before > 80
    world.slow_until.clear()
    return sets.pop()


def follower_with_a_hung_disk(world):
    world.network.prompt_fraction = 1
    world.slow_until[3] = world.scheduler.now + 36, math.inf
    assert assert_keeps_its_speed(world) == (1, 2)


def follower_with_a_slow_disk(world):
    world.network.prompt_fraction = 1
    world.deletes_topics = False  # a deletion waits for all pending syncs, so the disk would count as hung
    world.slow_until[3] = math.inf, 0.4
    world.run_until(lambda: world.in_sync == [1, 2], seconds_max=10)
    assert assert_keeps_its_speed(world) == (1, 2)


def follower_that_keeps_freezing(world):
    world.network.prompt_fraction = 1
    returns = []
    for _ in range(6):
        world.processes[3].frozen_until = world.scheduler.now + 3
        world.scheduler.run_for(6)
        returns.append(3 in world.in_sync)
    assert returns == [True, False, False, False, False, False]


def leader_with_a_slow_disk(world):
    world.slow_until[1] = math.inf, 0.3
    world.run_until(lambda: world.leader != 1, seconds_max=30, step_s=0.002)
    assert world.leader is None, "it was deposed instead of handing over"
    world.run_until(lambda: world.in_sync == [2, 3], seconds_max=40)
    assert assert_keeps_its_speed(world) == (2, 3)


def slow_etcd_while_all_members_start(world):
    world.etcd.slow_until, world.etcd.write_s = math.inf, 4.5
    stop_all(world)
    for node_id in NODE_IDS:
        world.start(node_id, delay_s=node_id / 2)
    before, epoch = world.acknowledged, world.cluster.epoch
    world.run_until(lambda: world.acknowledged > before + 5, seconds_max=40)
    assert world.cluster.epoch - epoch <= 4
    world.etcd.slow_until = 0


def nothing(*_, **__):
    return None


def compare_unless_in_doubt(replica, digest, compare=Replica.compare_digest):
    return None if replica.files.in_doubt else compare(replica, digest)


def apply_once_established(leader, apply=Leader._apply_inherited):
    if leader.is_established:
        apply(leader)


MUTANTS = [
    (flipped_bits_on_the_next_leader, Checksums, "matches", lambda *_: True),
    (flipped_bit_that_nothing_reads, Inspection, "is_damaged", nothing),
    (extra_file_in_a_partition, Inspection, "wrong_shape", nothing),
    (missing_file_keeps_a_member_out_of_the_set, Repairer, "health", Health("ok")),
    (first_manifest_with_a_damaged_file, Replica, "compare_digest", lambda *_: True),
    (first_manifest_with_a_damaged_file_on_the_next_leader, Leader, "is_outvoted", False),
    (old_snapshot_and_an_outdated_peer, Tail, "reaches", lambda *_: True),
    (snapshot_from_just_before_a_member_left, Leader, "is_position_due", False),
    (snapshot_newer_than_the_stored_position, _Feed, "_on_lost", lambda feed, _: feed._wait_until(bool)),
    (corrupt_last_entry_that_no_follower_knows_to_be_committed, _Feed, "_adopt_last_entry", nothing),
    (first_manifest_on_a_leader_that_restarts_without_a_third_member, Leader, "_has_proven_files", lambda _: True),
    (entry_in_doubt_and_a_first_manifest_with_a_damaged_file, Replica, "compare_digest", compare_unless_in_doubt),
    (entry_in_doubt_on_the_only_reachable_follower, Replica, "compare_digest", compare_unless_in_doubt),
    (entry_that_only_the_old_leader_has, Leader, "_apply_inherited", apply_once_established),
    (entry_that_only_the_old_leader_knows_to_be_committed, _Feed, "_learn_commit", nothing),
    (temporary_files_of_interrupted_writes, Inspection, "_remove_leftover", nothing),
    (leader_that_dies_while_packing_a_partition_that_stays_idle, partition_store, "finish_packing", nothing),
    (leader_that_resumes_unaware_of_its_successor, Leader, "wait_for_lease", lambda leader: not leader.is_closed),
    (follower_with_a_hung_disk, Progress, "mark_slow", nothing),
    (follower_with_a_slow_disk, Progress, "on_write", nothing),
    (follower_that_keeps_freezing, Progress, "on_stall", nothing),
    (leader_with_a_slow_disk, Leader, "is_slow", False),
    (slow_etcd_while_all_members_start, network, "ETCD_WRITE_TIMEOUT_S", 0.5),
]
SCENARIOS = [each[0] for each in MUTANTS]
QUICK = [*SCENARIOS[:11], leader_that_dies_while_packing_a_partition_that_stays_idle]
"""Those that are about lost data, and one that few seeds reach."""


def play(scenario):
    with simulated(seed=1, has_broker=scenario is leader_with_a_slow_disk) as world:
        warm_up(world)
        scenario(world)
        world.finish()


@pytest.mark.sample(4)
@pytest.mark.parametrize(
    "scenario",
    [pytest.param(each, marks=() if each in QUICK else pytest.mark.slow, id=each.__name__) for each in SCENARIOS],
)
def test_cluster_heals_and_keeps_every_acknowledged_record(scenario):
    play(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(("scenario", "owner", "name", "mutant"), MUTANTS, ids=[each.__name__ for each in SCENARIOS])
def test_scenario_fails_without_its_check(monkeypatch, scenario, owner, name, mutant):
    monkeypatch.setattr(owner, name, mutant, raising=False)
    with pytest.raises((AssertionError, DamageError)):
        play(scenario)


@pytest.mark.parametrize(("chosen", "dead", "expected"), [(2, [], 2), (3, [], 3), (2, [1, 2], 3)])
def test_handover_that_the_leader_never_records_prefers_the_chosen_member(monkeypatch, chosen, dead, expected):
    monkeypatch.setattr(Member, "_announce_handover", nothing)
    with simulated(seed=1) as world:
        warm_up(world)
        (successor,) = (each.directory_id for each in world.cluster.members if each.node_id == chosen)
        world.change_state(lambda cluster: replace(cluster, successor=successor))
        for node_id in dead:
            world.stop(node_id, is_silent=False)

        world.run_until(lambda: world.leader != 1)

        assert world.leader == expected
