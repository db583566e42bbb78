"""Several `Journals` use a few journals at once, beside replicators, trims, bursts of writes, restarts and outages.

Each seed leaves out some kinds of call, because frequent purges would hide the races of long journals, and so on.
"""

import asyncio
import math
from contextlib import AsyncExitStack, suppress
from functools import partial
from uuid import uuid4

from exactlog.client.adapters import connect
from exactlog.client.groups import MemberSettings
from exactlog.concurrency.tasks import all_of
from exactlog.core.model.ids import TopicPartition
from exactlog.errors import UnavailableError
from exactlog.journal import Journals, JournalSettings, ReadBarrier
from exactlog.journal.replication.replicator import Replicator, ReplicatorSettings
from exactlog.node.clock import SystemClock
from tests.simulation.commands.calls import BATCH_BYTES_MAX, TRANSACTIONS, Calls, Command
from tests.simulation.commands.checker import Checker
from tests.simulation.commands.model import LogCopy
from tests.simulation.sizes import JOURNAL, drawn_sizes
from tests.simulation.stores import open_store
from tests.simulation.world import DEADLINE_S, HANG_S, undisturbed

WRITES = ("update", "append", *TRANSACTIONS)
WEIGHTS = {
    "update": 3,
    "append": 3,
    "transaction": 1.5,
    "checked": 2,
    "block": 2.5,
    "snapshot": 1,
    "read": 2,
    "read_backwards": 0.5,
    "read_replicated": 0.5,
    "pointer": 0.5,
    "delete": 2,
    "purge": 6,
    "erase": 1,
    "expire": 1,
}
RARE_SETTINGS = {
    "head_cache": False,
    "barrier": ReadBarrier.MARK,
    "buffer_actions_max": 1,
    "cache_steps_max": 2,
    "cache_actions_max": 4,
    "cache_wait_ms": 20,
    "cache_idle_ms": 200,
    "pointer_ms": 100,
    "remembered_ms": 20,
    "journals_remembered_max": 1,
}
RECENT_BYTES = (0, 3_500, 6_000, 20_000, 1 << 20)
"""The small caches evict journals, and hold only the short ones."""
COMMANDS = 56
BURST_NAMES = "uvwxyz"
"""Further journals for bursts, because only the appends of different journals can share a request."""


async def run(world):
    with drawn_sizes(world.seed, JOURNAL) as sizes:
        world.step("the sizes are", sizes)
        async with open_store(world) as store, connect(world.broker.url) as admin:
            await Scenario(world, store, admin).run()


class Scenario:
    """The choices and the commands of one seed."""

    def __init__(self, world, store, admin):
        self.world = world
        self.topic = "t" if world.store_url is None else uuid4().hex
        self.names = world.pick("a", "a", "ad", "abd", "abcde")  # of two partitions, "a" and "b" share one
        self._has_bursts = world.chance(0.4)
        self.all_names = self.names + (BURST_NAMES if self._has_bursts else "")
        self.commands = []
        self._worker_calls = 0
        self._store = store
        self._admin = admin
        self._partition_count = world.pick(1, 1, 2)
        self._kinds = [world.pick("update", "append")]
        self._kinds += world.random.choices(list(WEIGHTS), list(WEIGHTS.values()), k=world.pick(1, 2, 3, 7))
        self._idle_s = world.pick(0.03, 0.3)
        world.slow_point_share = world.pick(0.1, 0.3)
        self._key_rate = world.pick(0, 0, 0.5, 1)
        self.first_trim = math.inf
        self.snapshot_every = world.pick(1, 2, 3) if "delete" in self._kinds or world.chance(0.5) else None
        self.log = LogCopy(world.broker, self.topic, self._partition_count)

    async def run(self):
        world = self.world
        with undisturbed():
            configs = {"retention.ms": "-1", "max.message.bytes": str(BATCH_BYTES_MAX)}
            await self._admin.create_topic(self.topic, partitions=self._partition_count, config=configs)
        async with AsyncExitStack() as stack:
            enter = stack.enter_async_context
            processes = [await enter(self._open_journals()) for _ in range(world.pick(2, 3))]
            async with AsyncExitStack() as background:
                for number in range(world.pick(0, 1, 1, 1, 1, 2, 2)):
                    await background.enter_async_context(world.running(f"replicator {number}", self._replicate()))
                if world.chance(0.5):
                    await background.enter_async_context(world.running("trimmer", self._trim()))
                workers = [self._work(*each) for each in enumerate(processes) for _ in range(self._worker_count())]
                await all_of([*workers, self._interrupt(processes), self._bursts(processes)])
            world.calm_down()
            await self._read_all(processes)
        Checker(self, {name: await self.log.retained_events(name) for name in self.all_names}).check()

    def _worker_count(self):
        """Writes share a request only if three of one process are in one partition at once."""
        return self.world.pick(1, 2, 3) + len(self.names) // 3 * self.world.pick(0, 3)

    def _open_journals(self):
        settings = {name: value for name, value in RARE_SETTINGS.items() if self.world.chance(0.15)}
        settings["recent_bytes_max"] = self.world.pick(*RECENT_BYTES)
        self.world.step("a process has the settings", settings)
        return Journals.open(self.world.broker.url, store=self._store, settings=JournalSettings(**settings))

    async def _work(self, process, journals):
        world = self.world
        while self._worker_calls < COMMANDS:
            self._worker_calls += 1
            await self._call(process, journals, *self._next_request())
            await asyncio.sleep(world.random.random() * world.pick(0, 0.01, self._idle_s))

    def _next_request(self):
        """Return a command's kind, journals and key. A client often repeats a recent request, in any process."""
        world = self.world
        recent = self.commands[-world.pick(3, 10) :]
        if recent and (earlier := world.pick(*recent)).key is not None and world.chance(0.5):
            return earlier.kind, earlier.names, earlier.key
        kind = world.pick(*self._kinds)
        count = min(len(self.names), world.pick(1, 2) if kind in TRANSACTIONS else 1)
        names = "".join(sorted(world.random.sample(self.names, count)))
        has_key = kind in WRITES and world.chance(self._key_rate)
        return kind, names, f"{kind}-{names}-{len(self.commands)}" if has_key else None

    async def _call(self, process, journals, kind, names, key=None, *, cancel_rate=0):
        command = Command(len(self.commands), kind, names, key)
        self.commands.append(command)
        command.starts = {name: self.log.end(name) for name in names}
        work = getattr(Calls(self, journals, command), kind)()
        title = f"#{command.id} {command.key or f'{kind} {names}'} in {process}"
        command.call = await self.world.call(title, work, cancel_rate=cancel_rate)
        command.ends = {name: self.log.end(name) for name in names}

    async def _replicate(self):
        """Run one replicator after another. Each has its own group, so two overlap as after an unnoticed rebalance."""
        world = self.world
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(world.pick(1, 3, 10)):
                    await self._replicator(
                        records_max=world.pick(1, 3, 1000, 1000), linger_ms=world.pick(0, 50, 200)
                    ).run()
            await asyncio.sleep(world.pick(0, 0.3, 1))

    def _replicator(self, *, records_max, linger_ms):
        settings = ReplicatorSettings(
            group_prefix=uuid4().hex,
            poll_records_max=records_max,
            linger_ms=linger_ms,
            member=MemberSettings(session_timeout_ms=6_000),
        )
        return Replicator(partial(connect, self.world.broker.url), self._store, SystemClock(), settings=settings)

    async def _trim(self):
        """Keep deleting the records that the store has."""
        world = self.world
        interval_s = world.pick(0.2, 1)
        with undisturbed():
            while True:
                await asyncio.sleep(world.random.random() * interval_s)
                await asyncio.sleep(max(map(world.outage_left_s, ("broker", "network", "store"))))
                pointers = await self._store.pointers(self.topic)
                ends = {TopicPartition(self.topic, number): each.offset + 1 for number, each in pointers.items()}
                self.first_trim = min(self.first_trim, world.now)
                with suppress(UnavailableError):  # an outage has just begun
                    await self._admin.delete_records(ends)
                    world.step("has deleted the records before", ends)

    async def _bursts(self, processes):
        """Start many appends at once in one process. Some are cancelled, and one may be too large."""
        world = self.world
        for _ in range(2 if self._has_bursts else 0):
            await asyncio.sleep(world.random.random())
            call = partial(self._call, 0, processes[0], cancel_rate=world.pick(0, 0.3))
            kinds = ["padded"] * 9 + [world.pick("padded", "oversized")]
            world.random.shuffle(kinds)
            await all_of([call(kind, world.pick(*self.all_names)) for kind in kinds])
            world.counts["bursts"] += 1

    async def _interrupt(self, processes):
        """Sometimes restart the broker, or cause an outage during which calls keep arriving in one process."""
        world = self.world
        await asyncio.sleep(world.random.random() * world.pick(0.5, 2))
        if world.chance(0.2):
            await world.broker.restart()
        elif world.chance(0.2) and not world.is_real_time:
            outage = world.run_outage(world.pick("broker", "network", "store"), world.pick(1.2, 3.5) * DEADLINE_S)
            await all_of([outage, *(self._call_later(processes[0]) for _ in range(12))])

    async def _call_later(self, journals):
        await asyncio.sleep(self.world.random.random() * self.world.pick(0, 1.5 * DEADLINE_S))
        await self._call(0, journals, *self._next_request())

    async def _read_all(self, processes):
        """Read through each process's caches, and again once the store has everything."""
        for process, journals in enumerate(processes):
            for name in self.all_names if process == 0 else self.names:
                await self._call(process, journals, "read", name)
        replicator = self._replicator(records_max=1000, linger_ms=0)
        async with self.world.running("last replicator", replicator.run()), asyncio.timeout(HANG_S):
            for name in self.names:
                mark = await processes[0][self.topic, name].mark("end")
                while not await self._is_replicated(mark):  # noqa: ASYNC110  a store has no notifications
                    await asyncio.sleep(0.1)
                await self._call(0, processes[0], "read", name)

    async def _is_replicated(self, position):
        pointer = await self._store.pointer(TopicPartition(self.topic, position.partition))
        return pointer is not None and pointer.offset >= position.offset
