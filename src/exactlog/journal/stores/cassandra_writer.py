"""Applies actions to a Cassandra store, safely even while two replicators write the same partition.

A replicator that stalls loses its partition, but still applies the records that it has fetched, and its writes can
arrive at any later time. Three rules make them harmless:

1. Every write carries the timestamp of its offset (see `write_times_format.py`), so it loses against the effects of all
   later offsets. Two replicators that write the same offset write the same values.
2. A purge always leaves a tombstone for the head row, even if there was no row, so that a late append loses against it.
3. Actions that the pointer has passed are skipped, because their timestamps are no longer recorded.

A lightweight transaction on the head row would not be enough. It protects neither the event rows from a late purge, nor
a purged journal from a late insert.

By default, a node acknowledges a write before it syncs it. Suppose that a crash takes back a journal's event rows, and
the writer then stores the head row. A replay would skip those events for good. So each step passes the writer's guard.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from exactlog.core.journal.batches import Batch, PurgeBatch
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import KeyPlan, PlanContext
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import (
    DeleteRows,
    DropHead,
    DropSnapshots,
    HeadRow,
    PointerRow,
    PutHead,
    Step,
    WriteRows,
)
from exactlog.core.journal.write_times_format import WriteTimes
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import Outcomes
from exactlog.journal.stores.lost_writes import RollbackGuard
from exactlog.journal.stores.write_path import GuardedPartition, GuardedTables, after_pointer, apply_each

CACHED_HEADS_MAX: Final = 10_000
"""The most head rows that a replicator caches per partition, about 8 MB."""


class TimestampedTables(GuardedTables, Protocol):
    """The operations of `CassandraJournalStore` that a writer uses."""

    @property
    def server(self) -> object:
        """A value that changes when a node may have restarted."""

    async def write_times(self, topic_partition: TopicPartition, *, last: int) -> tuple[WriteTimes, PointerRow | None]:
        """Return the timestamps of the offsets after the pointer and up to `last`, and the pointer."""

    async def head_with_write_time(self, key: JournalKey) -> tuple[int, HeadRow | None, int]:
        """Return the head row's bucket, the row, and its write timestamp."""

    async def advance_clock(self, scope: str, to_us: int) -> None:
        """Keep the timestamps that are assigned from now on above `to_us`."""

    async def carry_out_step(self, key: JournalKey, segment: int, at_us: int, step: Step, guard: RollbackGuard) -> None:
        """Execute one step with this write timestamp."""


class _StoredHead(NamedTuple):
    segment: int
    head: HeadRow | None
    written_us: int


class CassandraPartition(GuardedPartition):
    """A `BulkJournal` that caches the head rows that it has written, across polls.

    A cached row stays right whatever other replicators write, because this object sees every later action of the
    journal, and their effect depends only on the log.
    """

    _tables: TimestampedTables

    def __init__(self, tables: TimestampedTables, topic_partition: TopicPartition, *, segment_size: int) -> None:
        super().__init__(tables, topic_partition, segment_size=segment_size)
        self._heads: OrderedDict[str, _StoredHead] = OrderedDict()  # least recently written first

    def resume_from(self, pointer: PointerRow | None) -> None:
        """See `GuardedPartition.resume_from`."""
        super().resume_from(pointer)
        self.forget_heads()  # the store may have lost them

    async def apply_all(self, batches: Mapping[str, Sequence[Batch]], *, now_ms: int) -> Outcomes:
        """See `BulkJournal.apply_all`."""
        listed = [batch for of_key in batches.values() for batch in of_key]
        first = min((one.offset if isinstance(one, PurgeBatch) else one.first_offset for one in listed), default=0)
        last = max((one.offset for one in listed), default=-1)
        server = self._tables.server  # first, because a restart can also take back the assigned timestamps
        times, before = await self._tables.write_times(self._topic_partition, last=last)
        self._guard.check(server, before)
        if before is not None and before.offset >= first:  # the cached rows lack the actions that are skipped
            self.forget_heads()
        context, is_overtaken = self._context_at(now_ms), True
        try:
            outcomes = await apply_each(
                batches, lambda key_id: self._apply(key_id, after_pointer(batches[key_id], before), context, times)
            )
            # If a successor has purged a journal meanwhile, this poll has restarted it from the middle. Those writes
            # lose against the tombstone, but the cached row would fail the expectation of a conditional purge and live
            # on. The successor moves the pointer before such a purge.
            pointer = await self._tables.stored_pointer(self._topic_partition)
            is_overtaken = pointer is not None and pointer.offset >= first
        finally:
            if is_overtaken:
                self.forget_heads()
        while len(self._heads) > CACHED_HEADS_MAX:
            self._heads.popitem(last=False)
        return outcomes

    def forget_heads(self) -> None:
        """See `BulkJournal.forget_heads`."""
        self._heads.clear()

    async def _apply(self, key_id: str, batches: Sequence[Batch], context: PlanContext, times: WriteTimes) -> KeyPlan:
        key = JournalKey(self._topic_partition.topic, key_id)
        cached = self._heads.pop(key_id, None)  # restored only if every step succeeds
        stored = cached or _StoredHead(*await self._tables.head_with_write_time(key))
        plan = plan_batches(stored.head, batches, context)
        at_us: Callable[[int], int] = partial(_timestamp, times, stored)
        steps = _with_offsets(plan.steps)
        if plan.head is None and DropHead() not in plan.steps and any(isinstance(one, PurgeBatch) for one in batches):
            steps.append((batches[-1].offset, DropHead()))
        if steps and at_us(last := batches[-1].offset) > times.at_us(last):
            await self._tables.advance_clock(key.topic, at_us(last))
        for offset, step in steps:
            await self._tables.carry_out_step(key, stored.segment, at_us(offset), step, self._guard)
        if plan.head is not None and (plan.steps or cached is not None):
            written_us = at_us(plan.head.offset) if plan.steps else stored.written_us
            self._heads[key_id] = _StoredHead(stored.segment, plan.head, written_us)
        return plan


class CassandraKeyJournal:
    """A `KeyJournal` that writes through a partition writer of its own."""

    def __init__(self, partition: CassandraPartition, key_id: str) -> None:
        self._partition = partition
        self._key_id = key_id

    async def apply(self, batches: Sequence[Batch], *, now_ms: int) -> KeyPlan:
        """See `KeyJournal.apply`."""
        try:
            outcome = (await self._partition.apply_all({self._key_id: batches}, now_ms=now_ms))[self._key_id]
        except Retriable:
            self._partition.resume_from(None)  # the caller repeats the batches, and has no pointer to read again
            raise
        if isinstance(outcome, ExactlogError):
            raise outcome
        return outcome


def _timestamp(times: WriteTimes, stored: _StoredHead, offset: int) -> int:
    """Return an offset's timestamp, raised above a head row that kafka-journal wrote with a clock that was ahead."""
    above_head = 0 if stored.head is None else stored.written_us + offset - stored.head.offset
    return max(times.at_us(offset), above_head)


def _with_offsets(steps: Sequence[Step]) -> list[tuple[int, Step]]:
    """Pair each step with the offset whose timestamp it is written with.

    Event rows take the first offset among them, so that every later delete wins. Deleted rows take the offset of the
    next step, which records their delete or purge.
    """
    paired: list[tuple[int, Step]] = []
    offset: int
    for index, step in enumerate(steps):
        source = steps[index + 1] if isinstance(step, DeleteRows) else step
        match source:
            case WriteRows(rows=rows):
                offset = rows[0].place.offset
            case PutHead(head=head):
                offset = head.place.offset
            case DropSnapshots(place=position):
                offset = position.offset
            case _:  # the head row is dropped after the snapshots of the same purge
                offset = paired[-1][0]
        paired.append((offset, step))
    return paired
