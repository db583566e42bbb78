"""The seeded simulation of three members. Replay a failing seed with `-k`, or with `simulate(seed)`."""

import asyncio
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.client import connect
from exactlog.core.cluster.member import MemberState
from exactlog.testing import Broker
from tests.cluster.simulation.world import simulate, simulated

pytestmark = pytest.mark.same_on_either


def seeds(start, stop, *marks):
    return [pytest.param(seed, marks=marks) for seed in range(start, stop)]


@pytest.mark.sample(2)
@pytest.mark.parametrize("seed", [*seeds(0, 4), *seeds(4, 20, pytest.mark.slow), *seeds(40, 1000, pytest.mark.long)])
def test_cluster_heals_with_equal_files_and_every_acknowledged_record(seed):
    _, events = simulate(seed)
    assert events["takeover"] > 0


@pytest.mark.parametrize("seed", [7, *(pytest.param(seed, marks=pytest.mark.slow) for seed in (5, 230))])
def test_same_seed_gives_the_same_run(seed):
    assert simulate(seed) == simulate(seed)


@pytest.mark.slow
def test_seeds_reach_copies_dropped_entries_and_acknowledged_records():
    runs = [simulate(seed)[1] for seed in range(20, 40)]
    assert [seed for seed, events in enumerate(runs, 20) if not events["takeover"]] == []
    events = sum(runs, Counter())
    assert events["install"] > 40  # each run starts with two
    assert min(events[each] for each in ("adopt", "repair", "transactions")) > 0
    assert events["acknowledged"] > 200
    # About one seed in 30 drops an entry, and any change of a stored size changes which ones do.
    assert events["drop_last"] or any(simulate(seed)[1]["drop_last"] for seed in range(40, 200))


@pytest.mark.slow
def test_simulation_detects_a_leader_that_commits_without_followers(monkeypatch):
    monkeypatch.setattr(MemberState, "awaited", property(lambda state: frozenset({state.directory_id})))
    with pytest.raises(AssertionError):
        list(map(simulate, range(100)))


def test_broker_in_another_thread_works_without_changing_the_simulation():
    async def create_topic():
        with Broker() as broker:
            async with connect(f"kafka://{broker.bootstrap_servers}") as client:
                await client.create_topic("orders")
                return [topic.name for topic in await client.list_topics()]

    with simulated(1) as world, ThreadPoolExecutor(1) as other_thread:
        random_state = world.chance.getstate()
        assert other_thread.submit(asyncio.run, create_topic()).result() == ["orders"]
        assert world.chance.getstate() == random_state
