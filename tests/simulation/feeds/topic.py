"""The topic of one seed, with its replicators, trims and broker restarts."""

import asyncio
from contextlib import asynccontextmanager
from itertools import count
from traceback import format_exception
from uuid import uuid4

from exactlog.client import IsolationLevel, TopicPartition
from exactlog.client.adapters import connect
from exactlog.client.ports import LATEST
from exactlog.core.model.errors import OutcomeUnknownError
from exactlog.journal.replication.replicator import Replicator
from tests.simulation.feeds.settings import replicator_settings
from tests.simulation.world import undisturbed


@asynccontextmanager
async def new_topic(world, partition_count):
    async with connect(world.broker.url) as client:
        topic = Topic(world, client, f"feeds.{uuid4().hex[:8]}", partition_count)
        await topic.create(topic.name, partition_count)
        yield topic


class Topic:
    """Runs the tasks of a seed for as long as `is_written`, and lets the checker see the log without disturbances."""

    def __init__(self, world, client, name, partition_count):
        self.world = world
        self.name = name
        self.partitions = [TopicPartition(name, number) for number in range(partition_count)]
        self.is_written = True
        self.has_trims = world.chance(0.6)
        self._client = client
        self._call_numbers = count(1)

    async def create(self, name, partition_count):
        with undisturbed():
            await self._client.create_topic(name, partitions=partition_count, config={"retention.ms": "-1"})

    async def ends(self, partitions=None, isolation=IsolationLevel.READ_UNCOMMITTED):
        partitions = partitions or self.partitions
        with undisturbed():
            listed = await self._client.list_offsets(dict.fromkeys(partitions, LATEST), isolation=isolation)
        return [listed[each].offset for each in partitions]

    async def committed(self, partition, start, end):
        """Return the committed records of a range, once its transactions have ended."""
        with undisturbed():
            records = self._client.consume(
                {partition: start}, ends={partition: end}, isolation=IsolationLevel.READ_COMMITTED
            )
            return [found.record async for found in records]

    async def call(self, name, work, *, allowed=(), may_cancel=True):
        """Return the `Call` of `work`. Only a loss excuses an error that is not `allowed`, and only a temporary one."""
        call = await self.world.call(f"{name} {next(self._call_numbers)}", work, may_cancel=may_cancel)
        if (error := call.error) is not None and not isinstance(error, allowed):
            is_temporary = getattr(error, "retryable", False) or isinstance(error, OutcomeUnknownError)
            is_excused = is_temporary and self.world.had_loss(call)
            self.world.check(is_excused, f"{name} raised {type(error).__name__}", call, *format_exception(error))
        return call

    async def run(self, writers, readers, parts, before_trim):
        """Repeat each of `readers` until the `writers` end. `before_trim` returns the offset that may be trimmed to."""

        async def write():
            await asyncio.gather(*writers)
            self.is_written = False

        repeated = [*readers, *[lambda: self._replicate(parts)] * self.world.pick(1, 1, 2)]
        if self.has_trims:
            repeated.append(lambda: self._trim(parts.store, before_trim))
        async with asyncio.TaskGroup() as tasks:
            for work in (write(), self._maybe_restart(), *map(self._repeat, repeated)):
                tasks.create_task(work)
        self.world.calm_down()

    async def wait(self, *longest_s):
        """Sleep for a random part of one of these times."""
        await asyncio.sleep(self.world.random.random() * self.world.pick(*longest_s))

    async def _repeat(self, work):
        while self.is_written:
            await work()
            await self.wait(0.01, 0.1, 0.5)

    async def _replicate(self, parts):
        settings = replicator_settings(self.world)
        replicator = Replicator(parts.brokers, parts.store, parts.clock, topic_prefixes=[self.name], settings=settings)
        async with self.world.running("replicator", replicator.run()):
            await self.wait(1, 5)

    async def _trim(self, store, before_trim):
        await self.wait(0.1, 1)
        partition = self.world.pick(*self.partitions)
        with undisturbed():
            if (pointer := await store.pointer(partition)) is not None:
                offset = await before_trim(partition.partition, max(0, pointer.offset + 1 - self.world.pick(0, 0, 5)))
                self.world.step("trims", partition, "to", offset)
                await self._client.delete_records({partition: offset})
                self.world.counts["trims"] += offset > 0

    async def _maybe_restart(self):
        if self.world.chance(0.15):
            await self.wait(3)
            await self.world.broker.restart()
