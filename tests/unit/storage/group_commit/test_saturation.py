"""A saturated broker publishes fewer versions in shorter steps, and keeps its bounds."""

import asyncio
import time
from collections import Counter, defaultdict
from itertools import pairwise

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.node.config import load_config
from exactlog.node.node import Node
from exactlog.storage.group_commit.io_thread import IoThread
from exactlog.storage.group_commit.publication_queue import PublicationQueue
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.runtime import Runtime
from exactlog.storage.settings import FlushMode
from tests.simulation.virtual_time import VirtualLoop
from tests.support.partitions import DataDirectory, ManualClock, batch_of
from tests.support.raw_client import RawClient
from tests.support.waiting import wait_until

STEP_S = 0.05


class Load:
    """Partitions that always have new records, on virtual time. A test says how busy the event loop is."""

    def __init__(self, disk, loop, partitions, **options):
        self.disk = disk
        self.loop = loop
        self.thread_s = 0.0
        self.scheduler = CommitScheduler(
            disk.engine,
            flush_mode=FlushMode.COMMIT,
            publishes_in_round=False,
            yields_to_requests=True,
            loop=loop,
            clock=disk.clock,
            metrics=Registry(),
            on_sync_failed=pytest.fail,
            runtime=Runtime(thread_time=lambda: self.thread_s),
            **options,
        )
        disk.store._mark_dirty = self.scheduler.mark_dirty
        self.partitions = [disk.make(TopicPartition("t", index)) for index in range(partitions)]

    def run(self, seconds, *, cores, writes=True):
        """Return the time and the partition of each new version."""
        versions = []
        for step in range(1, round(seconds / STEP_S) + 1):
            ends = {partition: partition.table.next_offset for partition in self.partitions}
            for partition, end in ends.items():
                if writes and end == partition.next_offset:
                    self.disk.append(partition, batch_of(b"v"))
            self.thread_s += cores * STEP_S
            self.loop.run_until_complete(asyncio.sleep(STEP_S))
            versions += [(step * STEP_S, each) for each, end in ends.items() if each.table.next_offset > end]
        return versions


@pytest.fixture
def make_load(monkeypatch):
    monkeypatch.setattr(IoThread, "submit", lambda _, work: work())
    with asyncio.Runner(loop_factory=VirtualLoop) as runner, DataDirectory(is_journaled=True) as disk:
        yield lambda partitions, **options: Load(disk, runner.get_loop(), partitions, **options)


def test_pace_falls_under_saturation_and_returns_with_room(make_load):
    load = make_load(30)
    load.run(1, cores=0.5)
    with_room = load.run(2, cores=0.5)
    load.run(0.7, cores=1)
    saturated = load.run(2, cores=1)
    load.run(0.7, cores=0.5)
    with_room_again = load.run(2, cores=0.5)

    assert [len(with_room), len(saturated), len(with_room_again)] == pytest.approx([200, 20, 200], rel=0.1)


def test_core_that_is_full_of_small_rounds_still_has_room(make_load):
    load = make_load(30)

    def append_often():
        load.disk.append(load.partitions[0], batch_of(b"v"))
        load.loop.call_later(0.002, append_often)

    append_often()
    load.run(1, cores=1)

    assert len(load.run(2, cores=1)) == pytest.approx(200, rel=0.1)


def test_saturated_broker_saves_no_budget_for_a_long_step(make_load):
    load = make_load(30)
    load.run(5, cores=1, writes=False)

    steps = Counter(time_s for time_s, _ in load.run(2, cores=1))

    assert max(steps.values()) == 2


@pytest.mark.parametrize(
    ("partitions", "budget", "wait_s"), [(20, 100, 2), (150, 100, 5), (3, 1, 5), (150, 1, 10)], ids=str
)
def test_every_busy_partition_gets_its_version_under_lasting_overload(make_load, partitions, budget, wait_s):
    load = make_load(partitions, versions_per_second=budget)

    times = defaultdict(list)
    for time_s, partition in load.run(32, cores=1):
        times[partition].append(time_s)

    waits = [later - earlier for each in load.partitions for earlier, later in pairwise([0, *times[each], 32])]
    assert max(waits) <= wait_s + 0.3  # the publisher's timer and the test's step


def test_saturation_delays_no_response_that_has_a_version(make_load):
    load = make_load(30)
    *_, (_, last_in_turn) = load.run(2, cores=1)

    ask = load.disk.append_conditional(last_in_turn, batch_of(b"v"))
    load.run(STEP_S, cores=1, writes=False)

    assert ask.told is ErrorCode.NONE
    assert not last_in_turn.has_unpublished


def test_saturation_does_not_delay_the_cleaning_of_the_commit_journal(make_load):
    load = make_load(100)
    load.run(2, cores=1)

    published = load.loop.create_task(load.scheduler.published())
    load.run(0.2, cores=1)

    assert published.result() == []


def test_writes_on_the_io_thread_count_as_load(make_load, monkeypatch):
    load = make_load(30)
    commit = load.disk.engine.commit

    def costly_commit(writes):
        load.thread_s += STEP_S
        return commit(writes)

    def on_another_thread(_, work):
        loop_s = load.thread_s
        work()
        load.thread_s = loop_s

    monkeypatch.setattr(load.disk.engine, "commit", costly_commit)
    monkeypatch.setattr(IoThread, "submit", on_another_thread)
    load.run(1, cores=0.5)

    assert len(load.run(2, cores=0.5)) == pytest.approx(20, rel=0.1)


@pytest.mark.parametrize(("clock", "yields"), [(None, True), (ManualClock(), False)], ids=["real", "test"])
async def test_only_a_broker_on_the_real_clock_yields(tmp_path, monkeypatch, clock, yields):
    seen = []
    take = PublicationQueue.take

    def recorded_take(queue, *, now_s, is_saturated):
        seen.append(is_saturated)
        return take(queue, now_s=now_s, is_saturated=is_saturated)

    def produce():
        with RawClient(node.port) as raw:
            raw.produce(raw.create_topic("t"), batch_of(b"v"))
        wait_until(lambda: seen)

    config = load_config(overrides=[("data.dir", str(tmp_path)), ("host", "127.0.0.1"), ("port", "0")])
    node = Node(config, clock=clock, runtime=Runtime(thread_time=lambda: 100 * time.monotonic()))
    await node.start()
    try:
        await asyncio.sleep(0.3)
        monkeypatch.setattr(PublicationQueue, "take", recorded_take)
        await asyncio.to_thread(produce)
    finally:
        await node.stop()

    assert set(seen) == {yields}
