"""A storage engine that uses one open region as the guide says, and checks each result."""

import asyncio
from contextlib import aclosing

from exactlog.errors import ExactlogError
from exactlog.wal import (
    ApplyFailedError,
    Excluded,
    Included,
    SequenceConflictError,
    TableDroppedError,
    WriteOutcomeUnknownError,
)
from tests.simulation.wal.model import raise_to

ALL_SEQUENCES = range(1, 2**63)


class MemtableFullError(Exception):
    """The error that an `apply` function raises on purpose."""


class Engine:
    """The user of one `Region` object.

    Attributes:
        opened_at: when the call that opened the region began.
        promised: the effects that this object must show. `stored` has each table's last applied sequence.
        may_be_closed: whether a close has begun, or an `apply` function has failed.
        is_released: whether a close has returned, or the same `Wal` has opened the region again.
        is_deposed: whether a later opening has returned.
    """

    def __init__(self, world, model, region, *, tables, promised, opened_at):
        self.region = region
        self.opened_at = opened_at
        self.promised = promised
        self.is_replayed = False
        self.may_be_closed = False
        self.is_released = False
        self.is_deposed = False
        self._world = world
        self._model = model
        self._tables = tables  # all ids so far; the workload adds to the list
        self._is_applying = False
        self._has_failed = False

    async def replay(self):
        entries = await self.scan()
        for table in self._tables:
            last = await self.sequence_num(table)
            known = max([self._model.flushed[table], *(each.sequence for each in entries if each.table == table)])
            self._world.check(last <= known or table in self._model.doomed, "a replay ends early", table, last)
            self.promised.stored[table] = last
        self.is_replayed = True

    def _pick_table(self):
        live = [table for table in self._tables if table not in self._model.doomed]
        return self._world.pick(*(live if self._world.chance(0.9) else self._tables))

    # --- writing ------------------------------------------------------------------------------------------------------

    async def write(self):
        world = self._world
        counts = {self._pick_table(): world.pick(1, 1, 2, 3) for _ in range(world.pick(1, 1, 2))}
        batch = self._model.new_batch(counts)
        must_fail = self.is_deposed or not self.promised.dropped.isdisjoint(batch)
        world.step(batch)
        try:
            written = await self._send(batch)
        except WriteOutcomeUnknownError:
            raise
        except ApplyFailedError as error:
            world.check(self._has_failed, "no apply function has failed", repr(error))
            self._model.note_stored({error.table: batch[error.table]}, {error.table: error.sequence})
            return error
        except ExactlogError as error:
            self._model.note_rejected(batch)
            if isinstance(error, TableDroppedError) and error.table in self._model.doomed:
                return error
            raise
        self._model.note_stored(batch, written)
        is_applied = all(self.promised.stored[table] >= last for table, last in written.items())
        world.check(is_applied, "a write returns before it is applied", written)
        world.check(not must_fail, "a fenced owner or a dropped table accepts a write", written)
        return written

    async def _send(self, batch):
        def apply(written):
            work = self._apply(batch, written)
            return work if self._world.chance(0.8) else asyncio.ensure_future(work)

        if len(batch) > 1:
            return await self.region.write_batch(batch, apply=apply)
        ((table, payloads),) = batch.items()
        expected = await self.sequence_num(table) if self._world.chance(0.3) else None
        try:
            last = await self.region.write(table, payloads, expected_last=expected, apply=lambda n: apply({table: n}))
        except SequenceConflictError as error:
            self._world.check(error.sequence > expected, "a conflict is false", expected, error)
            raise_to(self._model.durable.stored, table, error.sequence)
            raise
        self._world.check(expected in {None, last - len(payloads)}, "expected_last is ignored", expected, last)
        return {table: last}

    async def _apply(self, batch, written):
        world = self._world
        world.check(not self._is_applying, "an apply function overlaps another, or follows a failed one", written)
        self._is_applying = True
        self._model.note_stored(batch, written)
        await world.pause("in apply")
        world.check(not self.is_released, "an apply function runs after the close", written)
        if world.chance(0.005):
            self._has_failed = self.may_be_closed = True
            raise MemtableFullError
        for table, last in written.items():
            is_next = self.promised.stored[table] == last - len(batch[table])
            world.check(is_next, "apply skips or repeats entries", table, last)
            self.promised.stored[table] = last
        if world.chance(0.1) and not self.region.is_fenced:
            await self._flush(world.pick(*written), durable=False)
        self._is_applying = False

    # --- reading ------------------------------------------------------------------------------------------------------

    async def sequence_num(self, table=None):
        table = self._pick_table() if table is None else table
        promised = self.promised.stored[table]
        last = await self.region.sequence_num(table)
        self._world.check(last >= promised, "sequence_num is outdated", table, last, promised)
        raise_to(self._model.durable.stored, table, last)
        return last

    async def read(self):
        table = self._pick_table()
        if not self.promised.stored[table]:
            return None
        first = self._world.random.randint(1, self.promised.stored[table])
        end = first + self._world.pick(1, 5, 1000)
        return await self._collect(self.region.read(table, Included(first), Excluded(end)), {table: range(first, end)})

    async def scan(self):
        entries = self.region.scan() if self._world.chance(0.7) else self.region.scan_batches(batch_size=3)
        return await self._collect(entries, dict.fromkeys(self._tables, ALL_SEQUENCES))

    async def _collect(self, items, wanted):
        promised = self.promised.copy()
        entries = []
        async with aclosing(items):
            async for item in items:
                entries += item if isinstance(item, list) else [item]
                if self._world.chance(0.2):
                    await self._world.pause("in a read")
        self._model.check_read(entries, promised, wanted)
        return entries

    async def stats(self):
        dropped = self.promised.dropped.copy()
        stats = await self.region.stats()
        if stats.pin is not None:
            self._world.check(stats.pin.table not in dropped, "a dropped table pins the log", stats)
            self._world.check(stats.pinned_offsets > 0, "the pin is after the log's end", stats)
        return stats.pin

    # --- deleting and closing -----------------------------------------------------------------------------------------

    async def flush(self):
        await self._flush(self._pick_table(), durable=self._world.chance(0.3))

    async def _flush(self, table, *, durable):
        last = self.promised.stored[table]
        self._world.step("flushes table", table, "up to", last)
        raise_to(self._model.flushed, table, last)
        await self.region.mark_deleted(table, last, durable=durable)
        raise_to(self.promised.marked, table, last)
        if durable:
            raise_to(self._model.durable.marked, table, last)

    async def drop(self):
        model = self._model
        unfinished = sorted(model.doomed - model.durable.dropped)
        table = unfinished[0] if unfinished and self._world.chance(0.5) else self._pick_table()
        is_repeated = table in model.doomed
        if not is_repeated:
            model.doomed.add(table)
            self._tables.append(len(self._tables))
        self._world.step("drops table", table)
        try:
            await self.region.drop_table(table)
        except TableDroppedError:
            if not is_repeated:
                raise
        self.promised.dropped.add(table)
        model.durable.dropped.add(table)

    async def snapshot(self):
        marked = self.promised.marked.copy()
        await self.region.write_snapshot()
        self._model.durable.marked |= marked

    async def clean(self):
        return await self.region.clean()

    async def close(self):
        self.may_be_closed = True
        await self.region.close()
        self.is_released = True
