"""Direct appends through a failover: each write is stored once, and a successor still fences its predecessor."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest

from exactlog.client.wire.connection import WireConnection
from exactlog.cluster.admin import force_leader, join_cluster
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.testing import Cluster
from exactlog.wal import RegionFenced, RegionLogChangedError, Wal
from tests.cluster.support import FAST
from tests.conformance.eventsourcing.workers import Workers, event, save
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def cluster():
    with Cluster(config=FAST) as running:
        yield running


def kill_leader_at_next_produce(monkeypatch, cluster, *, is_applied):
    """Lose the next Produce request or its response, and kill the leader before the client retries."""
    send, leader, hits = WireConnection.request, cluster.leader, []

    async def lose(connection, request, response, **options):
        if hits or not isinstance(request, ProduceRequest):
            return await send(connection, request, response, **options)
        hits.append(request)
        if is_applied:
            await send(connection, request, response, **options)
        cluster.kill(leader)
        raise UnavailableError("the connection was lost")

    monkeypatch.setattr(WireConnection, "request", lose)
    return hits


@pytest.mark.quick
@pytest.mark.sample(1)
@pytest.mark.parametrize("is_applied", [True, False])
def test_wal_write_in_flight_is_stored_once(monkeypatch, cluster, is_applied):
    with Wal.open_sync(f"kafka://{cluster.bootstrap_servers}") as wal:
        region = wal.open_region(1, create=True)
        region.write(3, [b"before"])
        hits = kill_leader_at_next_produce(monkeypatch, cluster, is_applied=is_applied)
        assert region.write(3, [b"during"]) == 2
        assert region.write(3, [b"after"]) == 3
        assert hits[0].topic_data[0].partition_data[0].direct is not None
        progress = []
        assert [entry.payload for entry in region.scan(on_progress=progress.append)] == [b"before", b"during", b"after"]
        assert progress[-1].duplicate_count == 0


def test_region_requires_flushed_after_a_forced_leader(cluster):
    with Wal.open_sync(f"kafka://{cluster.bootstrap_servers}") as wal:
        wal.open_region(1, create=True).write(3, [b"kept"])
    cluster.stop(3)
    with Wal.open_sync(f"kafka://{cluster.address(cluster.leader)}") as wal:
        assert wal.open_region(1).write(3, [b"flushed"]) == 2
    cluster.kill(2)
    cluster.kill(1)
    force_leader(cluster.data_dir(3), lambda _: cluster._store)
    cluster.restart(3)
    join_cluster(cluster.data_dir(1), cluster._store, node_id=1, replaces=False, discards=True)
    cluster.restart(1)
    cluster.wait_in_sync()

    with Wal.open_sync(f"kafka://{cluster.address(3)}") as wal:
        with pytest.raises(RegionLogChangedError):
            wal.open_region(1)
        assert wal.open_region(1, flushed={3: 2}, accept_loss=True).write(3, [b"next"]) == 3
        wal.close_region(1)
        assert wal.open_region(1).write(3, [b"later"]) == 4


def test_previous_owner_stays_fenced_after_a_failover(cluster):
    url = f"kafka://{cluster.bootstrap_servers}"
    with Wal.open_sync(url) as old, Wal.open_sync(url) as new:
        fenced = old.open_region(1, create=True)
        fenced.write(3, [b"old"])
        owner = new.open_region(1)
        cluster.kill(cluster.leader)
        with pytest.raises(RegionFenced):
            fenced.write(3, [b"late"])
        assert owner.write(3, [b"new"]) == 2
        assert [entry.payload for entry in owner.scan()] == [b"old", b"new"]


@pytest.mark.parametrize("is_applied", [True, False])
def test_renumbered_save_in_flight_returns_its_ids(monkeypatch, cluster, is_applied):
    with Workers(cluster.bootstrap_servers) as workers:
        one, other = workers.new(), workers.new()
        saved = save(one, event("a", 0)) | save(other, event("b", 0))
        kill_leader_at_next_produce(monkeypatch, cluster, is_applied=is_applied)
        saved |= save(one, event("a", 1))
        workers.assert_recorded(saved | save(other, event("b", 1)))


@pytest.mark.parametrize("failure", ["kill", "isolate"])
def test_busy_workers_record_every_save_once(cluster, failure):
    with Workers(cluster.bootstrap_servers) as workers, ThreadPoolExecutor(3) as threads:
        is_done, results = Event(), [{}, {}, {}]

        def keep_saving(number, recorder):
            while not is_done.is_set():
                results[number] |= save(recorder, event(f"own{number}", len(results[number])))

        def wait_for_saves():
            goals = [len(saved) + 10 for saved in results]
            wait_until(
                lambda: (
                    any(each.done() for each in running)
                    or all(len(saved) >= goal for saved, goal in zip(results, goals, strict=True))
                )
            )

        running = [threads.submit(keep_saving, number, workers.new()) for number in range(3)]
        try:
            wait_for_saves()
            getattr(cluster, failure)(cluster.leader)
            wait_for_saves()
        finally:
            is_done.set()
        for each in running:
            each.result()
        assert sum(map(len, results)) == len({number for saved in results for number in saved})
        workers.assert_recorded(results[0] | results[1] | results[2])
