"""A simulated machine whose system clock a test can set wrong, and brokers that run on it."""

import asyncio
import time

from exactlog.client import NewRecord, connect
from exactlog.node.node import Node
from exactlog.storage.guarded_clock import GuardedClock
from exactlog.testing import Broker
from tests.support.broker_fixtures import KAFKA_EXPIRY

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
YEAR_MS = 365 * DAY_MS


class World:
    """The true time, which runs by itself and which a test can skip. Clients and readers see it."""

    def __init__(self, monkeypatch):
        self.skipped_ms = 0
        self._origin_ms = time.time_ns() // 10**6 - self.elapsed_ms()
        monkeypatch.setattr(time, "time_ns", lambda: self.now_ms() * 10**6)

    def elapsed_ms(self):
        return time.monotonic_ns() // 10**6 + self.skipped_ms

    def now_ms(self):
        return self._origin_ms + self.elapsed_ms()

    def pause(self, duration_ms):
        """Let time pass while the elapsed time stands still, as in a virtual machine whose host sleeps."""
        self._origin_ms += duration_ms

    def moment(self):
        """Return a time that is clearly after all earlier writes and before all later ones."""
        self.skipped_ms += 2_000
        return self.now_ms() - 1_000


class Machine:
    """A system clock that differs from the true time by `error_ms`."""

    def __init__(self, world):
        self.world = world
        self.error_ms = 0
        self.followers_time_ms = lambda: None
        self.monotonic_ms = world.elapsed_ms
        self._running = None

    def now_ms(self):
        return self.world.now_ms() + self.error_ms

    def new_clock(self):
        clock = GuardedClock(self, self.world.elapsed_ms)
        clock.followers_time_ms = self.followers_time_ms
        return clock

    def host(self, node):
        self._running = node, asyncio.get_running_loop()
        return node

    def broker(self, root, config=None, **options):
        def make_node(settings, _):
            return self.host(Node(settings, clock=self.new_clock()))

        return Broker(data_dir=root, config=KAFKA_EXPIRY | (config or {}), make_node=make_node, **options)

    def tick(self):
        """Do the periodic work that is due, and wait for its versions."""
        node, loop = self._running

        async def work():
            await node.services.clock_watch.flush()
            node.run_due_timers()
            if retaining := node._parts.upkeep._retaining:
                await retaining
            await node.services.scheduler.flush()

        asyncio.run_coroutine_threadsafe(work(), loop).result(60)

    def run_for(self, duration_ms):
        self.tick()
        self.world.skipped_ms += duration_ms
        self.tick()


def with_client(server, work):
    async def run():
        async with connect(f"kafka://{server.bootstrap_servers}") as client:
            return await work(client)

    return asyncio.run(run())


def write(server, topic, value, timestamp_ms=-1):
    with_client(
        server, lambda client: client.produce(topic, [NewRecord(value, timestamp_ms=timestamp_ms)], partition=0)
    )


def commit(server, topic, value, timestamp_ms=-1):
    async def work(client):
        async with client.transactional_producer("writer") as producer:
            await producer.begin()
            await producer.produce(topic, [NewRecord(value, timestamp_ms=timestamp_ms)], partition=0)
            await producer.commit()

    with_client(server, work)
