"""Chooses the settings and the calls, moves the region between processes, and checks the claim of each error."""

import asyncio
import itertools
import math
from contextlib import AsyncExitStack
from dataclasses import dataclass
from unittest.mock import patch

from exactlog.client.adapters import connect
from exactlog.client.ports import ClientSettings
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.errors import UnavailableError
from exactlog.node.direct_log import DirectLog
from exactlog.wal import (
    RegionClosedError,
    RegionFenced,
    RegionTrimmedError,
    SequenceConflictError,
    Wal,
    WriteOutcomeUnknownError,
    write_queue,
)
from exactlog.wal.client_backend import ClientBackend
from tests.simulation.wal.engine import Engine, MemtableFullError
from tests.simulation.wal.model import Model

REGION = 1
CALLS = 160
LATE_REQUEST_S = 2
"""A request can reach the broker this long after its client has given up."""

ENGINE_CALLS = {
    Engine.write: 40,
    Engine.flush: 15,
    Engine.clean: 6,
    Engine.read: 5,
    Engine.scan: 4,
    Engine.sequence_num: 3,
    Engine.drop: 3,
    Engine.snapshot: 2,
    Engine.stats: 2,
    Engine.close: 0.5,
}


async def run(world):
    world.expected_errors.append(MemtableFullError.__name__)
    world.loss_rate *= world.pick(1, 5)  # most rules of the writer concern a write in doubt
    appends = world.pick("direct", "direct", "transactions", "transactions", "embedded")
    deadline_ms = world.pick(200, 30_000)
    settings = ClientSettings(deadline_ms=deadline_ms, fetch_bytes_max=world.pick(300, 10**6))
    world.step("appends:", appends, "deadline_ms:", deadline_ms)
    async with AsyncExitStack() as stack:
        for limit in _small_limits():
            if world.chance(0.3):
                stack.enter_context(limit)
        wals = []
        for each in (settings, settings, ClientSettings()):
            backend = await stack.enter_async_context(_backend(world, appends, each))
            wals.append(await stack.enter_async_context(Wal.open(backend, clean_interval_s=world.pick(0.3, None))))
        workload = Workload(world, wals[:2], wals[2], can_time_out=deadline_ms < 30_000)
        callers = world.pick(2, 4, 8)
        async with asyncio.TaskGroup() as tasks:
            for _ in range(callers):
                tasks.create_task(workload.make_calls(CALLS // callers))
            if appends != "embedded" and world.chance(0.3):
                await asyncio.sleep(world.random.random() * 3)
                await world.broker.restart()
        world.calm_down()
        await asyncio.sleep(LATE_REQUEST_S)
        await workload.check_recovery()


def _small_limits():
    """Return patches with which a few entries reach the limits of a large region."""
    return [
        patch.object(write_queue, "WRITE_GROUP_CALLS_MAX", 2),
        patch.object(write_queue, "PENDING_BYTES_MAX", 20),
        patch.dict(RegionMeta.snapshot.__kwdefaults__, runs_max=3),
    ]


def _backend(world, appends, settings):
    backend = ClientBackend(connect(world.broker.url, settings))
    if appends == "transactions":  # as on Apache Kafka
        backend._direct_writer = lambda _: None
    elif appends == "embedded":
        backend._direct_writer = DirectLog(world.broker.node).direct_writer
    return backend


@dataclass
class Span:
    """The time of one call of `open_region` or `close_region`."""

    wal: Wal
    start: float
    end: float = math.inf


class Workload:
    """Two processes that compete for the region, and one that only reads it until the end."""

    def __init__(self, world, owners, observer, *, can_time_out):
        self._world = world
        self._owners = owners
        self._observer = observer
        self._can_time_out = can_time_out
        self._model = Model(world.check)
        self._tables = list(range(world.pick(1, 3)))
        self._engines = {}  # the `Wal` of each, oldest first
        self._openings = []
        self._closings = []
        self._numbers = itertools.count()
        weights = {**ENGINE_CALLS, self._take_over: 1, self._open_again: 2, self._inspect: 2, self._close_region: 0.5}
        self._weights = {work: weight * world.pick(0.3, 1, 3) for work, weight in weights.items()}

    async def make_calls(self, count):
        world = self._world
        for work in world.random.choices(list(self._weights), self._weights.values(), k=count):
            while not self._ready() and self._is_opening() and world.chance(0.98):  # noqa: ASYNC110  it may give up
                await asyncio.sleep(0.05)
            if not self._ready():
                await self._take_over()
                continue
            engine = world.pick(*self._ready())
            await (self._call(work, engine) if work in ENGINE_CALLS else work(engine))
            await world.pause("between calls")

    async def check_recovery(self):
        """Check that a new owner finds every promised effect, and can then delete the whole log."""
        engine = await self._open(self._observer)
        await engine.replay()
        self._model.check_writes()
        for table in set(self._tables) - self._model.durable.dropped:
            await engine.region.mark_deleted(table, engine.promised.stored[table])
        cleaned = await engine.clean()
        self._world.check(cleaned.pin is None, "a flushed region is pinned", cleaned)

    def _ready(self):
        return [engine for engine in self._engines if engine.is_replayed and engine.region.is_usable]

    def _is_opening(self):
        return any(opening.end > self._world.now - 0.1 for opening in self._openings)

    def _name(self, what, wal):
        return f"{what} #{next(self._numbers)} of process {[*self._owners, self._observer].index(wal)}"

    # --- calls --------------------------------------------------------------------------------------------------------

    async def _call(self, work, engine):
        wal = self._engines[engine]
        call = await self._world.call(self._name(work.__name__, wal), work(engine))
        match call.error:
            case RegionFenced() | RegionTrimmedError() | WriteOutcomeUnknownError():
                is_true = engine.is_released or self._may_be_fenced(wal, since=engine.opened_at)
            case RegionClosedError():
                is_true = self._may_be_closed(engine)
            case _:
                is_true = isinstance(call.error, SequenceConflictError)  # the engine has checked it
        self._check_error(call, is_true=is_true)
        return call

    async def _take_over(self, _engine=None):
        await self._start_engine(self._world.pick(*self._owners))

    async def _open_again(self, engine):
        await self._start_engine(self._engines[engine])

    async def _start_engine(self, wal):
        call = await self._world.call(self._name("open", wal), self._open(wal))
        is_overtaken = isinstance(call.error, RegionFenced) and self._may_be_fenced(wal, since=call.start)
        self._check_error(call, is_true=is_overtaken)
        engine = call.result
        while engine is not None and not engine.is_replayed:
            replay = await self._call(Engine.replay, engine)
            if not replay.is_cancelled and not isinstance(replay.error, UnavailableError):
                break

    async def _open(self, wal):
        """Open the region, and return a new engine unless the process still owns it."""
        opening = Span(wal, self._world.now)
        self._openings.append(opening)
        promised = self._model.durable.copy()
        earlier = list(self._engines)
        try:
            region = await wal.open_region(REGION, create=True, flushed=self._read_files)
        finally:
            opening.end = self._world.now
        for engine in earlier:
            engine.is_deposed |= engine.region is not region
        if any(engine.region is region for engine in self._engines):
            return None
        for engine, its_wal in self._engines.items():
            engine.is_released |= its_wal is wal
        engine = self._new_engine(region, promised, opening.start)
        self._engines[engine] = wal
        return engine

    async def _read_files(self):
        await self._world.pause("before reading the files")
        flushed = {table: self._model.flushed[table] for table in self._tables}
        await self._world.pause("after reading the files")
        return flushed

    async def _inspect(self, _engine):
        async def read_only():
            promised = self._model.durable.copy()
            region = await self._observer.open_region(REGION, read_only=True)
            engine = self._new_engine(region, promised, self._world.now)
            try:
                await engine.replay()
                await engine.read()
            except RegionTrimmedError:  # the owner does not wait for this reader
                self._world.counts["overtaken readers"] += 1

        self._check_error(await self._world.call(self._name("inspect", self._observer), read_only()))

    async def _close_region(self, engine):
        wal = self._engines[engine]
        closing = Span(wal, self._world.now)
        self._closings.append(closing)
        call = await self._world.call(self._name("close_region", wal), wal.close_region(REGION))
        closing.end = call.end
        engine.is_released |= call.has_returned
        self._check_error(call)

    def _new_engine(self, region, promised, opened_at):
        return Engine(self._world, self._model, region, tables=self._tables, promised=promised, opened_at=opened_at)

    # --- errors -------------------------------------------------------------------------------------------------------

    def _may_be_fenced(self, wal, *, since):
        """Return whether another process, or a late copy of this one's own request, can have taken the region."""
        recent = [opening for opening in self._openings if opening.end > since - LATE_REQUEST_S]
        return any(opening.wal is not wal or self._is_disturbed(opening) for opening in recent)

    def _may_be_closed(self, engine):
        if engine.may_be_closed or engine.region.is_fenced:  # the next opening closes a fenced region
            return True
        return any(each.wal is self._engines[engine] and each.end > engine.opened_at for each in self._closings)

    def _is_disturbed(self, call):
        return self._can_time_out or self._world.had_loss(call)

    def _check_error(self, call, *, is_true=False):
        is_outage = isinstance(call.error, UnavailableError | WriteOutcomeUnknownError) and self._is_disturbed(call)
        kind = f"{call.name.split()[0]} raises a false {type(call.error).__name__}"
        self._world.check(call.error is None or is_true or is_outage, kind, call)
