"""A store in Apache Cassandra that uses kafka-journal's tables, so each program can read the other's data.

Cassandra has no transactions. The steps of a plan run one at a time, each at LOCAL_QUORUM, in the crash-safe order that
`key_journal.py` describes. Every statement is idempotent.

Of two writes to a cell, Cassandra keeps the one with the higher timestamp. With wall-clock timestamps, a replicator
whose clock is behind its predecessor's would have its writes silently discarded. So timestamps come from a hybrid
logical clock per topic, which is stored in the `setting` table. A writer reads that clock, picks a timestamp above both
the clock and its own time, and stores the new value before it writes. It also stays above the timestamp of the head row
that it replaces, which kafka-journal may have written. Snapshots have a second clock per topic.

Pointers do not use these timestamps. They move by lightweight transactions.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from datetime import date
from functools import partial
from typing import Final, Self
from uuid import UUID, uuid4

from exactlog.client.tasks import all_of
from exactlog.core.journal.batches import Batch
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import KeyPlan, PlanContext
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqRange
from exactlog.core.journal.rows import (
    SEGMENT_SIZE_DEFAULT,
    TIMESTAMP_MS_MAX,
    DeleteRows,
    DropHead,
    DropSnapshots,
    DueJournal,
    HeadRow,
    PointerRow,
    PutHead,
    SnapshotRow,
    Step,
    WriteRows,
)
from exactlog.core.journal.segments import event_segments, head_segments
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import Outcomes
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.cassandra_schema import CassandraSchema
from exactlog.journal.stores.cassandra_session import CassandraSession
from exactlog.journal.stores.cassandra_tables import (
    CassandraTables,
    FoundSnapshot,
    due_of,
    event_of,
    found_snapshot_of,
    head_of,
    pointer_of,
    pointers_of,
    snapshot_of,
)
from exactlog.journal.stores.counted_rows import CountedRows, range_within
from exactlog.journal.stores.event_journal_store_format import (
    CLOCK_SETTING,
    STORE_ID_SETTING,
    WRITER_SETTING,
    incarnation_key,
)
from exactlog.journal.stores.write_path import PartitionTier, TopicTier, apply_each, check_segment_size

CONCURRENT_SEGMENTS_MAX: Final = 32
"""The most segments that are queried concurrently. A read uses more than one only to cross a gap."""
SEGMENTS_WALKED_MAX: Final = 100_000
"""For a range with more segments than this, a slow table scan finds the segments that have rows."""
CACHED_HEADS_MAX: Final = 10_000
"""The most head rows that a replicator caches per partition, about 8 MB."""

_CLAIMS_MAX: Final = 5
_RESERVED_US: Final = 100
"""Write timestamps reserved at a time. A plan with more steps extends the reservation."""


class CassandraJournalStore:
    """A `JournalStore` in a Cassandra keyspace.

    Args:
        place: the cluster and keyspace.
        segment_size: the segment size for new journals.
        connect: creates the session.
    """

    row_bytes_max = 15 * 1024 * 1024
    """Limit for one event or snapshot. Cassandra's default limit for a mutation is 16 MiB."""

    def __init__(
        self,
        place: CassandraLocation,
        *,
        segment_size: int = SEGMENT_SIZE_DEFAULT,
        connect: Callable[[CassandraLocation], Awaitable[CassandraSession]] = CassandraSession.connect,
    ) -> None:
        self._location = place
        self._segment_size = check_segment_size(segment_size)
        self._connect = connect
        self._opened: tuple[CassandraSession, CassandraTables] | None = None
        self._now_us = 0
        self._reserving: dict[str, asyncio.Task[int]] = {}

    async def __aenter__(self) -> Self:
        """Connect and migrate the tables.

        Raises:
            Retriable: no node responds, or a migration step failed temporarily.
            NewerSchemaError: a newer version created the tables. They are left unchanged.
        """
        session = await self._connect(self._location)
        try:
            schema = CassandraSchema(session)
            await schema.set_up()
            await schema.warn_of_single_replica()
            self._opened = session, await CassandraTables.prepare(session)
        except BaseException:
            await session.close()
            raise
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Close the session."""
        if self._opened is not None:
            session, _ = self._opened
            self._opened = None
            await session.close()

    @property
    def _session(self) -> CassandraSession:
        return self._session_and_tables[0]

    @property
    def _tables(self) -> CassandraTables:
        return self._session_and_tables[1]

    @property
    def _session_and_tables(self) -> tuple[CassandraSession, CassandraTables]:
        if self._opened is None:
            raise Retriable(f"{self._location} is not open", hint="open the store with `async with` first")
        return self._opened

    async def store_id(self) -> UUID:
        """See `IdentifiedStore.store_id`."""
        return UUID(await self.setting(STORE_ID_SETTING) or await self.put_setting(STORE_ID_SETTING, str(uuid4())))

    async def setting(self, key: str) -> str | None:
        """See `IdentifiedStore.setting`."""
        rows = await self._session.execute(self._tables.bound("setting", key))
        return rows[0][0] if rows else None

    async def put_setting(self, key: str, value: str, *, replace: bool = False) -> str:
        """See `IdentifiedStore.put_setting`."""
        ((is_created, *_),) = await self._session.execute(self._tables.bound("create_setting", key, value))
        if is_created:
            return value
        if replace:
            await self._session.execute(self._tables.bound("replace_setting", value, key))
        stored = await self.setting(key)
        if stored is None:
            raise Retriable(f"{self._location}: another process is writing the setting {key}", hint="try again")
        return stored

    # --- reading ------------------------------------------------------------------------------------------------------

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `EventualJournal.pointer`."""
        rows = await self._session.execute(self._tables.bound("pointer", *topic_partition))
        return pointer_of(rows[0]) if rows else None

    async def pointers(self, topic: str) -> Mapping[int, PointerRow]:
        """See `EventualJournal.pointers`."""
        rows = await self._session.execute(self._tables.bound("pointers"))
        return {partition: pointer for (name, partition), pointer in pointers_of(rows) if name == topic}

    async def head(self, key: JournalKey) -> HeadRow | None:
        """See `EventualJournal.head`."""
        _, head = await self.located_head(key)
        return head

    async def located_head(self, key: JournalKey) -> tuple[int, HeadRow | None]:
        """Return the head row's bucket and the row. Without a row, return the bucket for a new one."""
        segment, head, _ = await self.head_with_write_time(key)
        return segment, head

    async def head_with_write_time(self, key: JournalKey) -> tuple[int, HeadRow | None, int]:
        """Return the result of `located_head` and the row's write timestamp in microseconds, which is 0 without one."""
        segments = self._head_segments(key)
        found = await all_of(
            self._session.execute(self._tables.bound("head", key.topic, segment, key.id)) for segment in segments
        )
        for segment, rows in zip(segments, found, strict=True):
            if rows:
                return segment, head_of(rows[0][:-1]), rows[0][-1] or 0
        return segments[0], None, 0

    async def rows(self, key: JournalKey, head: HeadRow, seq_range: SeqRange) -> AsyncIterator[EventRow]:
        """See `EventualJournal.rows`."""
        within = range_within(head, seq_range)
        if within is None:
            return
        counted = CountedRows(key, head)
        segments = await self._segments(key, within, head.segment_size)
        at, concurrency = 0, 1
        while at < len(segments):
            ahead = [self._pages(key, segment, within) for segment in segments[at : at + concurrency]]
            at += concurrency
            is_empty = True
            for first_page, pages in zip(await all_of(map(anext, ahead)), ahead, strict=True):
                is_empty = is_empty and not first_page
                for row in counted.of(first_page):
                    yield row
                async for page in pages:
                    for row in counted.of(page):
                        yield row
            concurrency = min(concurrency * 2, CONCURRENT_SEGMENTS_MAX) if is_empty else 1

    async def ids(self, topic: str) -> AsyncIterator[str]:
        """See `EventualJournal.ids`."""
        for segments in _chunks(await self._head_segments_of(topic)):
            queries = (self._session.execute(self._tables.bound("ids", topic, segment)) for segment in segments)
            for segment, rows in zip(segments, await all_of(queries), strict=True):
                for (key_id,) in rows:
                    if await self._is_first(JournalKey(topic, key_id), segment):
                        yield key_id

    async def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        """See `EventualJournal.due`."""
        for segments in _chunks(await self._head_segments_of(topic)):
            queries = (
                self._session.execute(self._tables.bound("due", topic, segment, through)) for segment in segments
            )
            for segment, rows in zip(segments, await all_of(queries), strict=True):
                for row in rows:
                    found = due_of(topic, row)
                    if await self._is_first(found.key, segment):
                        yield found

    async def latest_snapshot(
        self,
        key: JournalKey,
        *,
        record_id: UUID | None,
        to_seq_nr: int | None = None,
        to_timestamp_ms: int | None = None,
    ) -> SnapshotRow | None:
        """See `EventualJournal.latest_snapshot`."""
        to = SEQ_NR_MAX if to_seq_nr is None else to_seq_nr
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        rows = await self._session.execute(
            self._tables.bound("latest_snapshot", key.id, key.topic, incarnation_key(record_id), to, until_ms)
        )
        return snapshot_of(rows[0]) if rows else None

    # --- writing ------------------------------------------------------------------------------------------------------

    async def topics(self) -> frozenset[str]:
        """See `ReplicatedJournal.topics`."""
        return frozenset(topic for topic, _ in await self._session.execute(self._tables.bound("topics")))

    def topic(self, topic: str) -> TopicTier:
        """See `ReplicatedJournal.topic`."""
        return TopicTier(topic, partial(_CassandraPartition, self, segment_size=self._segment_size))

    async def raise_pointer(self, topic_partition: TopicPartition, offset: int, *, now_ms: int) -> None:
        """Create the pointer, or move it forward.

        A replicator that has lost its partition without noticing may still call this with an old offset. The statements
        are conditional, so the pointer never moves back.
        """
        tables, session = self._tables, self._session
        pointer = await self.pointer(topic_partition)
        if pointer is None:
            created = tables.bound("create_pointer", *topic_partition, offset, now_ms, now_ms)
            ((is_created, *_),) = await session.execute(created)
            if is_created:
                return
        elif pointer.offset >= offset:
            return
        await session.execute(tables.bound("move_pointer", offset, now_ms, *topic_partition, offset))

    def key_journal(self, key: JournalKey, context_at: Callable[[int], PlanContext]) -> "_CassandraKeyJournal":
        """See `WrittenTables.key_journal`."""
        return _CassandraKeyJournal(self, key, context_at)

    async def carry_out(self, key: JournalKey, steps: Sequence[Step]) -> None:
        """Execute arbitrary steps one at a time, without planning them."""
        at_us = await self.reserve_timestamps(key.topic)
        segment, _, written_us = await self.head_with_write_time(key)
        at_us = max(at_us, written_us + 1)
        await self.advance_clock(key.topic, at_us + len(steps))
        for after_us, step in enumerate(steps):
            await self.carry_out_step(key, segment, at_us + after_us, step)

    async def carry_out_step(self, key: JournalKey, segment: int, at_us: int, step: Step) -> None:
        """Execute one step with write timestamp `at_us`. `segment` is the head row's bucket."""
        tables, session = self._tables, self._session
        match step:
            case WriteRows():
                await session.execute_all(list(tables.put_rows(key, step, at_us=at_us)))
            case DeleteRows(range=deleted, segment_size=size):
                segments = await self._segments(key, deleted, size)
                for chunk in _chunks(segments):
                    await session.execute_all(
                        [tables.drop_segment(key, number, size, deleted, at_us=at_us) for number in chunk]
                    )
            case PutHead(head=head):
                await session.execute(tables.put_head(key, segment, head, at_us=at_us))
            case DropHead():  # in both buckets, or a hidden duplicate would become visible
                keys = [(key.topic, number, key.id) for number in self._head_segments(key)]
                await session.execute_all([tables.bound("drop_head", at_us, *row_key) for row_key in keys])
            case DropSnapshots(place=position):
                await self._drop_snapshots(
                    key, lambda found: found.partition == position.partition and found.offset <= position.offset
                )

    async def save_snapshot(self, key: JournalKey, snapshot: SnapshotRow) -> None:
        """See `SnapshotStore.save_snapshot`."""
        at_us = await self._reserve(_snapshot_clock(key))
        await self._session.execute(self._tables.put_snapshot(key, snapshot, at_us=at_us))

    async def delete_snapshots(
        self, key: JournalKey, *, to_seq_nr: int, from_seq_nr: int = SEQ_NR_MIN, to_timestamp_ms: int | None = None
    ) -> None:
        """See `SnapshotStore.delete_snapshots`."""
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        await self._drop_snapshots(
            key, lambda found: from_seq_nr <= found.seq_nr <= to_seq_nr and found.timestamp_ms <= until_ms
        )

    async def reserve_timestamps(self, scope: str) -> int:
        """Return the first of `_RESERVED_US` write timestamps that are above all earlier ones of this clock.

        Concurrent callers share one reservation, because they write different journals.
        """
        task = self._reserving.get(scope)
        if task is None or task.done():
            task = self._reserving[scope] = asyncio.create_task(self._reserve(scope))
        await asyncio.wait([task])  # unlike `await task`, this does not cancel it for the other callers
        return task.result()

    async def reserve_as_writer(self, topic_partition: TopicPartition, token: str | None) -> tuple[int, str]:
        """Reserve timestamps as the partition's registered writer. Return the first one and the writer's token.

        The token is new unless `token` is still registered. A writer checks its token after it reserves, and writes
        only if the check succeeds. So the timestamps that earlier writers use are lower than the ones returned here.

        Raises:
            Retriable: another replicator keeps registering itself.
        """
        for _ in range(_CLAIMS_MAX):
            at_us = await self._reserve(topic_partition.topic)  # a shared reservation could predate the registration
            if token is not None and await self.setting(_writer_setting(topic_partition)) == token:
                return at_us, token
            token = await self.register_writer(topic_partition, at_us=at_us)
        raise self._other_writer(topic_partition)

    async def register_writer(self, topic_partition: TopicPartition, *, at_us: int) -> str:
        """Replace the partition's registered writer by a new token, and return it."""
        token = str(uuid4())
        await self._session.execute(self._tables.bound("put_setting", _writer_setting(topic_partition), token, at_us))
        return token

    async def check_writer(self, topic_partition: TopicPartition, token: str) -> None:
        """Raise `Retriable` unless the token is still registered."""
        if await self.setting(_writer_setting(topic_partition)) != token:
            raise self._other_writer(topic_partition)

    def _other_writer(self, topic_partition: TopicPartition) -> Retriable:
        return Retriable(
            f"{self._location}: another replicator has written to {topic_partition} during this poll",
            hint="this is expected after a stall; otherwise check that all replicators use the same consumer group",
        )

    async def advance_clock(self, scope: str, to_us: int) -> None:
        """Record that timestamps up to `to_us` may be in use. The value is its own timestamp, so the highest wins."""
        self._now_us = max(self._now_us, to_us)
        key = CLOCK_SETTING.format(scope=scope)
        await self._session.execute(self._tables.bound("put_setting", key, str(to_us), to_us))

    async def _reserve(self, scope: str) -> int:
        used_us = int(await self.setting(CLOCK_SETTING.format(scope=scope)) or 0)
        at_us = max(self.now_us(), used_us + 1)
        await self.advance_clock(scope, at_us + _RESERVED_US)
        return at_us

    def now_us(self) -> int:
        """Return the local time in epoch microseconds, raised above every timestamp that this object has used."""
        self._now_us = max(self._now_us + 1, time.time_ns() // 1_000)
        return self._now_us

    # --- locating rows ------------------------------------------------------------------------------------------------

    def _head_segments(self, key: JournalKey) -> tuple[int, ...]:
        first, second = self._location.segments
        return tuple(dict.fromkeys(head_segments(key.id, first=first, second=second)))

    async def _is_first(self, key: JournalKey, segment: int) -> bool:
        """Return whether the head row in this bucket is the one that reads use, and not a hidden duplicate."""
        first, *rest = self._head_segments(key)
        if segment == first:
            return True
        return segment in rest and (await self.located_head(key))[0] == segment

    async def _head_segments_of(self, topic: str) -> Sequence[int]:
        found: list[int] = []
        async for page in self._session.pages(self._tables.bound("head_segments")):
            found += (segment for name, segment in page if name == topic)
        return sorted(found)

    async def _segments(self, key: JournalKey, seq_range: SeqRange, segment_size: int) -> Sequence[int]:
        """Return the segments that may hold rows of a range, in ascending order."""
        segments = event_segments(seq_range, segment_size)
        if len(segments) <= SEGMENTS_WALKED_MAX:
            return segments
        found: list[int] = []
        async for page in self._session.pages(self._tables.bound("event_segments")):
            found += (number for key_id, topic, number in page if (topic, key_id) == key and number in segments)
        return sorted(found)

    async def _pages(self, key: JournalKey, segment: int, within: SeqRange) -> AsyncIterator[Sequence[EventRow]]:
        """Yield a segment's rows in pages. There is always a first page, which may be empty."""
        statement = self._tables.bound("events", key.id, key.topic, segment, within.first, within.last)
        async for page in self._session.pages(statement):
            yield [event_of(row) for row in page]

    async def _drop_snapshots(self, key: JournalKey, is_dropped: Callable[[FoundSnapshot], bool]) -> None:
        rows = await self._session.execute(self._tables.bound("snapshots", key.id, key.topic))
        dropped = [found for found in map(found_snapshot_of, rows) if is_dropped(found)]
        if not dropped:
            return
        at_us = max(found.written_us for found in dropped) + 1
        await self.advance_clock(_snapshot_clock(key), at_us)
        await self._session.execute_all(
            [
                self._tables.bound("drop_snapshot", at_us, key.id, key.topic, found.record_id, found.seq_nr)
                for found in dropped
            ]
        )


def _snapshot_clock(key: JournalKey) -> str:
    return f"{key.topic}:snapshots"


def _writer_setting(topic_partition: TopicPartition) -> str:
    return WRITER_SETTING.format(topic=topic_partition.topic, partition=topic_partition.partition)


def _chunks(segments: Sequence[int]) -> Iterator[Sequence[int]]:
    for start in range(0, len(segments), CONCURRENT_SEGMENTS_MAX):
        yield segments[start : start + CONCURRENT_SEGMENTS_MAX]


class _CassandraPartition(PartitionTier):
    """A `BulkJournal` that caches the head rows that it has written, across polls.

    A cached row is current as long as this object stays the partition's registered writer, because it was written with
    a higher timestamp than any earlier writer has. Each poll checks the registration at the point where it would
    otherwise read the head rows, so a replicator that has lost its partition notices its successor just as early.

    The poll checks again after its writes. If a successor has registered meanwhile, they may have lost against the
    successor's, so the poll fails and the pointer does not move.
    """

    _tables: CassandraJournalStore

    def __init__(self, store: CassandraJournalStore, topic_partition: TopicPartition, *, segment_size: int) -> None:
        super().__init__(store, topic_partition, segment_size=segment_size)
        self._token: str | None = None
        self._journals: OrderedDict[str, _CassandraKeyJournal] = OrderedDict()  # least recently written first

    async def apply_all(self, batches: Mapping[str, Sequence[Batch]], *, now_ms: int) -> Outcomes:
        reserved_from, token = await self._tables.reserve_as_writer(self._topic_partition, self._token)
        if token != self._token:
            self._token = token
            self.forget_heads()
        context = self._context_at(now_ms)
        outcomes = await apply_each(
            batches, lambda key_id: self._journal(key_id).apply_reserved(batches[key_id], context, reserved_from)
        )
        while len(self._journals) > CACHED_HEADS_MAX:
            self._journals.popitem(last=False)
        await self._tables.check_writer(self._topic_partition, token)
        return outcomes

    def forget_heads(self) -> None:
        self._journals.clear()

    def _journal(self, key_id: str) -> "_CassandraKeyJournal":
        if key_id not in self._journals:
            key = JournalKey(self._topic_partition.topic, key_id)
            self._journals[key_id] = self._tables.key_journal(key, self._context_at)
        self._journals.move_to_end(key_id)
        return self._journals[key_id]


class _CassandraKeyJournal:
    """Writes one journal, and caches the head row that it wrote last. A partition has one replicator at a time.

    A replicator that has lost its partition without noticing may still write a plan based on an old head row.
    Timestamps are therefore reserved before the head row is read. Its successor reserves higher ones, so the
    successor's writes win. That fails if the old replicator reserves after its successor, but reads the head row before
    the successor writes it. docs/event-journal.md describes this race.
    """

    def __init__(self, store: CassandraJournalStore, key: JournalKey, context_at: Callable[[int], PlanContext]) -> None:
        self._store = store
        self._key = key
        self._context_at = context_at
        self._located: tuple[int, HeadRow | None] | None = None
        self._at_us = 0  # the last timestamp that was used
        self._reserved_from = 0

    async def apply(self, batches: Sequence[Batch], *, now_ms: int) -> KeyPlan:
        if self._located is None:
            self._reserved_from = await self._store.reserve_timestamps(self._key.topic)
        return await self.apply_reserved(batches, self._context_at(now_ms), self._reserved_from)

    async def apply_reserved(self, batches: Sequence[Batch], context: PlanContext, reserved_from: int) -> KeyPlan:
        """Apply batches with the timestamps that the caller has reserved."""
        cached, self._located = self._located, None  # restored only if every step succeeds
        if cached is None:
            segment, head, written_us = await self._store.head_with_write_time(self._key)
        else:
            (segment, head), written_us = cached, self._at_us
        self._at_us = max(reserved_from, written_us)
        plan = plan_batches(head, batches, context)
        if self._at_us + len(plan.steps) > reserved_from + _RESERVED_US:
            await self._store.advance_clock(self._key.topic, self._at_us + len(plan.steps))
        if cached is None and written_us > reserved_from and plan.steps:
            # A newer writer may have cached this row. It must drop its cache, because these steps will replace the row.
            await self._store.register_writer(context.topic_partition, at_us=written_us)
        for step in plan.steps:
            self._at_us += 1
            await self._store.carry_out_step(self._key, segment, self._at_us, step)
        # A row that was only read is not cached, because a late write of an earlier replicator may still replace it.
        if plan.head is not None and (plan.steps or cached is not None):
            self._located = segment, plan.head
        return plan
