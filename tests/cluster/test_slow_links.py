"""A slow link slows producers or one member. It fills neither the leader's memory nor its disk."""

import math
import shutil
import threading
from contextlib import ExitStack

import pytest

from exactlog.cluster.disk.replica import Replica
from exactlog.cluster.serving.membership import MemberView
from exactlog.cluster.status import report_of_leader
from exactlog.core.cluster.entry_size import ENTRY_BYTES_MAX, ENTRY_BYTES_MIN, next_entry_bytes
from exactlog.core.cluster.hint_limits import NeededHints
from exactlog.core.cluster.progress import Progress
from exactlog.core.cluster.replication_log_format import Put
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import THROTTLED_BYTES_MAX
from exactlog.storage.fs.disk_reserve import DiskReserve
from exactlog.testing import Cluster
from tests.cluster.simulation.world import CONFIG, simulated
from tests.cluster.support import WAIT_S
from tests.cluster.test_operation import NO_FAILOVER
from tests.cluster.test_scenarios import warm_up
from tests.cluster.test_security import port_of
from tests.support.raw_client import RawClient, batch_of, produce_request
from tests.support.raw_groups import Member, form_group
from tests.support.waiting import wait_until

# --- producers ---


@pytest.mark.parametrize("round_trip_s", [0, 0.26, 0.6])
@pytest.mark.parametrize("first_bytes", [ENTRY_BYTES_MIN, ENTRY_BYTES_MAX])
@pytest.mark.parametrize(
    ("bytes_per_second", "least", "most"),
    [(1e5, ENTRY_BYTES_MIN, ENTRY_BYTES_MIN), (12e6, 3e6, 6e6), (1e9, ENTRY_BYTES_MAX, ENTRY_BYTES_MAX)],
)
def test_entry_size_follows_the_speed_of_the_link(round_trip_s, first_bytes, bytes_per_second, least, most):
    size = first_bytes
    for _ in range(6):
        waited_s = round_trip_s + size / bytes_per_second
        size = next_entry_bytes(size, entry_bytes=size, waited_s=waited_s, round_trip_s=round_trip_s, lag_s=5)

    assert least <= size <= most


@pytest.mark.parametrize(("is_distant", "expected"), [(True, 2 * ENTRY_BYTES_MIN), (False, ENTRY_BYTES_MIN)])
def test_entries_grow_for_distant_followers_but_not_for_links_that_have_begun_to_queue(is_distant, expected):
    latency_s = dict.fromkeys([(1, 2), (2, 1), (1, 3), (3, 1)], 0.15)
    with simulated(seed=1) as world:
        world.is_loaded = False
        world.network.prompt_fraction = 1
        world.network.latency_s = latency_s if is_distant else {}
        world.run_until(lambda: world.in_sync == [1, 2, 3])
        world.network.latency_s = latency_s
        world.scheduler.run_for(2)
        leader = world.members[1]._leader

        world.scheduler.spawn(world.processes[1], lambda: leader.commit([Put("large", bytes(ENTRY_BYTES_MIN))]))
        world.run_until(lambda: leader.committed_bytes > ENTRY_BYTES_MIN)

        assert leader.entry_bytes_max == pytest.approx(expected, rel=0.01)


def test_full_entry_delays_only_producers_and_keeps_their_order(monkeypatch):
    is_held, may_sync, append = threading.Event(), threading.Event(), Replica.append

    def append_later(replica, entries, **options):
        if any(len(entry.payload) > ENTRY_BYTES_MIN for entry in entries):
            is_held.set()
            assert may_sync.wait(WAIT_S)
        append(replica, entries, **options)

    monkeypatch.setattr(Replica, "append", append_later)
    config = {**NO_FAILOVER, "cluster.lag.ms": 60_000, "group.initial.rebalance.delay.ms": 0}
    with Cluster(size=2, config=config) as cluster, ExitStack() as stack:
        stack.callback(may_sync.set)
        consumer, rejected, *producers = (stack.enter_context(RawClient(port_of(cluster, 1))) for _ in range(7))
        topic, member = consumer.create_topic(), Member(consumer, "readers")
        consumer.produce(topic, batch_of(b"first"))
        form_group(member)
        services = cluster._running[1][0]._serving[0].services
        large = produce_request(topic, batch_of(bytes(ENTRY_BYTES_MIN)))
        producers[0].send(large, 9)
        assert is_held.wait(WAIT_S)
        producers[1].send(large, 9)
        wait_until(services.throttle.must_wait)
        for count, producer in enumerate(producers[2:], 1):
            producer.send(large, 9)
            wait_until(lambda count=count: services.throttle._waiting_count == count)

        assert services.scheduler.uncommitted_bytes() < 3 * ENTRY_BYTES_MIN
        assert member.heartbeat() == ErrorCode.NONE
        with monkeypatch.context() as patch:
            patch.setattr(services.throttle, "_waiting_bytes", THROTTLED_BYTES_MAX)
            assert rejected.produce(topic, batch_of(b"x")).error_code == ErrorCode.NOT_ENOUGH_REPLICAS

        may_sync.set()
        results = [each.receive().responses[0].partition_responses[0] for each in producers]
        assert [each.base_offset for each in results] == [1, 2, 3, 4, 5]


@pytest.mark.slow
def test_equally_slow_followers_stay_in_sync():
    with simulated(seed=1) as world:
        world.network.prompt_fraction = 1
        warm_up(world)
        world.network.bytes_per_second = {(1, 2): 1_500, (1, 3): 1_500}
        for _ in range(120):
            world.scheduler.run_for(0.25)
            assert (world.leader, world.in_sync) == (1, [1, 2, 3])


# --- hints ---


def test_copy_keeps_its_allowance_until_it_is_complete_and_needs_only_later_entries():
    progress = {"a": Progress(first_needed=5, copy_bytes=100, is_outrun=True)}

    progress["a"].on_synced(9, is_at_end=True, is_verified=False)
    assert NeededHints.of(progress, in_sync=()) == NeededHints(copies=((10, 100),))
    assert progress["a"].condition == "slow"

    progress["a"].on_synced(9, is_at_end=True, is_verified=True)
    assert NeededHints.of(progress, in_sync=["a"]) == NeededHints(in_sync_from=10)
    assert progress["a"].condition == "ok"


@pytest.mark.parametrize(("free_bytes", "expected"), [(2_000, 0), (1_700, 300), (999, math.inf)])
def test_hints_are_released_before_the_reserve_is_reached(tmp_path, monkeypatch, free_bytes, expected):
    usage = shutil.disk_usage(tmp_path)._replace(free=free_bytes)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
    reserve = DiskReserve(tmp_path, 1_000)
    reserve.measure()

    assert reserve.shortfall_bytes == expected


def start_slow_copy(world, *, bytes_per_second):
    """Replace the disk of node 2, and return the leader's view of the cluster."""
    world.network.bytes_per_second = {(1, 2): bytes_per_second, (3, 2): bytes_per_second}
    world.lose_disk()
    view = MemberView(world.members[1], world.replicas[1])
    view.leading = world.members[1]._leader
    return view


@pytest.mark.slow
def test_member_that_is_slower_than_the_writes_is_named_and_keeps_limited_hints():
    with simulated(seed=1) as world:
        world.network.prompt_fraction = 1
        warm_up(world)
        view = start_slow_copy(world, bytes_per_second=2_000)
        data_bytes = 0
        for _ in range(1_200):
            world.scheduler.run_for(0.05)  # a copy may start at a peak of the data that lasts for one entry
            data_bytes = max(data_bytes, sum(len(content or b"") for content in world.files(1).values()))
            assert view.status().hint_bytes <= CONFIG.cluster_hints_bytes + data_bytes

        (warning,) = report_of_leader("c", view.describe()).warnings
        assert "node 2 cannot keep up" in warning
        world.network.bytes_per_second = {}
        world.finish()
        assert view.status().outrun == ()


@pytest.mark.slow
def test_large_copy_finishes_after_a_backlog_of_several_times_the_limit():
    with simulated(seed=1) as world:
        world.network.prompt_fraction = 1
        warm_up(world)
        leader = world.members[1]._leader
        large = Put("large", bytes(50 * CONFIG.cluster_hints_bytes))
        world.scheduler.spawn(world.processes[1], lambda: leader.commit([large]))
        world.scheduler.run_for(2)
        copies = world.events["install"]
        view = start_slow_copy(world, bytes_per_second=2_000)
        world.run_until(lambda: view.status().hint_bytes > 5 * CONFIG.cluster_hints_bytes)

        world.network.bytes_per_second = {}
        world.run_until(lambda: world.in_sync == [1, 2, 3])

        assert world.events["install"] == copies + 1
