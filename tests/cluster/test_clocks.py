"""Members compare their clocks, and a leader that is ahead expires data by its followers' time."""

import pytest

from exactlog.cluster.protocol.follower_clocks import WAIT_S, FollowerClocks
from exactlog.cluster.serving.leader_node import LeaderNode
from exactlog.cluster.status import ask_members, report_of_leader
from exactlog.testing import Cluster
from tests.cluster.support import values_of
from tests.cluster.test_operation import NO_FAILOVER
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.wrong_clock import DAY_MS, MINUTE_MS, Machine, World, write


def test_leader_waits_a_bounded_time_for_a_followers_clock():
    clocks = FollowerClocks(began_at=100)

    assert clocks.latest_ms(["a"], now=100) == 0
    assert clocks.latest_ms(["a"], now=100 + WAIT_S) is None
    assert clocks.latest_ms([], now=100) is None


def test_followers_of_an_earlier_release_end_the_wait():
    clocks = FollowerClocks(began_at=0)
    clocks.record("a", None, now=0)

    assert clocks.latest_ms(["a"], now=0) is None
    assert clocks.latest_ms(["a", "b"], now=0) == 0
    assert clocks.differences_s(["a"], own_ms=DAY_MS, now=0) == {}


def test_latest_time_advances_while_followers_are_silent_and_ignores_former_members():
    clocks = FollowerClocks(began_at=0)
    for follower, time_ms in {"a": 1_000, "b": 5_000, "former": DAY_MS}.items():
        clocks.record(follower, time_ms, now=1)

    assert clocks.latest_ms(["a", "b", "never started"], now=101) == 105_000


@pytest.mark.parametrize(("ahead_s", "expected"), [(60, {}), (-60, {}), (61, {"a": 61}), (-61, {"a": -61})])
def test_only_a_difference_of_over_a_minute_is_reported(ahead_s, expected):
    clocks = FollowerClocks(began_at=0)
    clocks.record("a", DAY_MS + 1000 * ahead_s, now=0)

    assert clocks.differences_s(["a"], own_ms=DAY_MS, now=0) == expected


def test_member_that_is_days_ahead_is_reported_and_keeps_the_records_as_the_leader(monkeypatch, caplog):
    world = World(monkeypatch)
    right, wrong = Machine(world), Machine(world)
    wrong.error_ms = 8 * DAY_MS
    monkeypatch.setattr("exactlog.cluster.node.new_broker_clock", [wrong.new_clock(), right.new_clock()].pop)
    leaders = []
    monkeypatch.setattr(
        "exactlog.testing.cluster._use_real_time",
        lambda node: isinstance(node, LeaderNode) and leaders.append(wrong.host(node)),
    )
    with Cluster(size=2, config=NO_FAILOVER | KAFKA_EXPIRY) as cluster:
        write(cluster, "orders", b"kept")
        membership = leaders[0].membership
        assert membership.status().clock_differences_s == {2: pytest.approx(8 * DAY_MS / 1000, abs=60)}
        for report in (ask_members(membership.cluster, None), report_of_leader("c", membership.describe())):
            assert any("the clock of node 2" in warning for warning in report.warnings)

        cluster.handover(2)
        wrong.run_for(10 * MINUTE_MS)

        assert values_of(cluster.bootstrap_servers, "orders") == [b"kept"]
    assert "the clock of node 2" in caplog.text
