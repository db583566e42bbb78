"""A store in Apache Cassandra that uses kafka-journal's tables, so each program can read the other's data.

Cassandra has no transactions. The steps of a plan run one at a time, each at LOCAL_QUORUM, in the crash-safe order that
`key_journal.py` describes. Every statement is idempotent.

Of two writes to a cell, Cassandra keeps the one with the higher timestamp. With wall-clock timestamps, a replicator
whose clock is behind its predecessor's would have its writes silently discarded, and a stalled one would overwrite its
successor. So journals are written with timestamps that follow the offsets (see `cassandra_writer.py`). Snapshots have
no offset of their own, and use a hybrid logical clock per topic that is stored in the `setting` table.

Pointers do not use these timestamps. They move by lightweight transactions.
"""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from datetime import date
from functools import partial
from itertools import batched
from typing import Final, Self
from uuid import UUID, uuid4

from exactlog.concurrency.tasks import all_of
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.key_plan import PlanContext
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
from exactlog.core.journal.write_times_format import WriteTimes, decode_write_times, encode_write_times
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.stores.cassandra_location import CassandraLocation
from exactlog.journal.stores.cassandra_pages import FIRST_PAGE_EVENTS, event_pages, partition_keys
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
from exactlog.journal.stores.cassandra_writer import CassandraKeyJournal, CassandraPartition
from exactlog.journal.stores.counted_rows import CountedRows, range_within
from exactlog.journal.stores.event_journal_store_format import (
    APPLIED_END_SETTING,
    CLOCK_SETTING,
    STORE_ID_SETTING,
    WRITE_TIMES_SETTING,
    incarnation_key,
    is_setting_of,
)
from exactlog.journal.stores.lost_writes import ReturnedPointers, RollbackGuard
from exactlog.journal.stores.write_path import TopicTier, check_segment_size

CONCURRENT_SEGMENTS_MAX: Final = 32
"""The most segments that are queried concurrently. A read uses more than one only to cross a gap."""
SEGMENTS_WALKED_MAX: Final = 100_000
"""For a range with more segments than this, a slow table scan finds the segments that have rows."""

_SWAPS_MAX: Final = 10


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
        self._returned = ReturnedPointers()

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

    @property
    def server(self) -> object:
        """See `CassandraSession.server`."""
        return self._session.server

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

    async def swap_setting(self, key: str, *, old: str, new: str) -> None:
        """See `SwappingSettings`."""
        await self._session.execute(self._tables.bound("swap_setting", new, key, old))

    async def raise_setting(self, key: str, value: int) -> None:
        """See `RisingSettings`. The number is also the write's timestamp, so the highest one wins."""
        await self._session.execute(self._tables.bound("put_setting", key, str(value), value))

    # --- reading ------------------------------------------------------------------------------------------------------

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `EventualJournal.pointer`."""
        return await self._returned.read(topic_partition, self.stored_pointer)

    async def stored_pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `GuardedTables.stored_pointer`."""
        rows = await self._session.execute(self._tables.bound("pointer", *topic_partition))
        return pointer_of(rows[0]) if rows else None

    async def pointers(self, topic: str) -> Mapping[int, PointerRow]:
        """See `EventualJournal.pointers`."""
        rows = await self._session.execute(self._tables.bound("pointers"))
        return {partition: pointer for (name, partition), pointer in pointers_of(rows) if name == topic}

    async def head(self, key: JournalKey) -> HeadRow | None:
        """See `EventualJournal.head`."""
        while True:
            server = self.server
            if returned := self._returned.unconfirmed(key.topic, server):
                self._returned.confirm(key.topic, server, returned, await self.pointers(key.topic))
            _, head = await self.located_head(key)
            if self.server is server:  # otherwise a restarted node may have returned the row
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
            first_rows = max(1, FIRST_PAGE_EVENTS // concurrency)
            ahead = [self._pages(key, segment, within, first_rows) for segment in segments[at : at + concurrency]]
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
        for segments in batched(await self._head_segments_of(topic), CONCURRENT_SEGMENTS_MAX, strict=False):
            queries = (self._session.execute(self._tables.bound("ids", topic, segment)) for segment in segments)
            for segment, rows in zip(segments, await all_of(queries), strict=True):
                for (key_id,) in rows:
                    if await self._is_first(JournalKey(topic, key_id), segment):
                        yield key_id

    async def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        """See `EventualJournal.due`."""
        for segments in batched(await self._head_segments_of(topic), CONCURRENT_SEGMENTS_MAX, strict=False):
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
        return TopicTier(topic, partial(CassandraPartition, self, segment_size=self._segment_size))

    async def raise_pointer(
        self, topic_partition: TopicPartition, offset: int, *, now_ms: int, guard: RollbackGuard | None = None
    ) -> None:
        """Create the pointer, or move it forward.

        A replicator that has lost its partition without noticing may still call this with an old offset. The statements
        are conditional, so the pointer never moves back.
        """
        tables, session = self._tables, self._session
        pointer = await self.stored_pointer(topic_partition)
        if guard is not None:
            guard.check(self.server, pointer)
        if pointer is None:
            created = tables.bound("create_pointer", *topic_partition, offset, now_ms, now_ms)
            ((is_created, *_),) = await session.execute(created, guard)
            if is_created:
                return
        elif pointer.offset >= offset:
            return
        await session.execute(tables.bound("move_pointer", offset, now_ms, *topic_partition, offset), guard)

    def key_journal(self, key: JournalKey, context_at: Callable[[int], PlanContext]) -> CassandraKeyJournal:
        """See `WrittenTables.key_journal`."""
        partition = CassandraPartition(self, context_at(0).topic_partition, segment_size=self._segment_size)
        return CassandraKeyJournal(partition, key.id)

    async def carry_out(self, key: JournalKey, steps: Sequence[Step]) -> None:
        """Execute arbitrary steps one at a time, without planning them. They win against earlier writes."""
        segment, _, written_us = await self.head_with_write_time(key)
        at_us = max(await self._next_us(key.topic), written_us + 1)
        await self.advance_clock(key.topic, at_us + len(steps))
        for after_us, step in enumerate(steps):
            await self.carry_out_step(key, segment, at_us + after_us, step)

    async def carry_out_step(
        self, key: JournalKey, segment: int, at_us: int, step: Step, guard: RollbackGuard | None = None
    ) -> None:
        """Execute one step with write timestamp `at_us`. `segment` is the head row's bucket."""
        tables, session = self._tables, self._session
        match step:
            case WriteRows():
                await session.execute_all(list(tables.put_rows(key, step, at_us=at_us)), guard)
            case DeleteRows(range=deleted, segment_size=size):
                segments = await self._segments(key, deleted, size)
                for chunk in batched(segments, CONCURRENT_SEGMENTS_MAX, strict=False):
                    await session.execute_all(
                        [tables.drop_segment(key, number, size, deleted, at_us=at_us) for number in chunk], guard
                    )
            case PutHead(head=head):
                await session.execute(tables.put_head(key, segment, head, at_us=at_us), guard)
            case DropHead():  # in both buckets, or a hidden duplicate would become visible
                keys = [(key.topic, number, key.id) for number in self._head_segments(key)]
                await session.execute_all([tables.bound("drop_head", at_us, *row_key) for row_key in keys], guard)
            case DropSnapshots(place=position):
                await self._drop_snapshots(
                    key, lambda found: found.partition == position.partition and found.offset <= position.offset
                )

    async def save_snapshot(self, key: JournalKey, snapshot: SnapshotRow) -> None:
        """See `SnapshotStore.save_snapshot`."""
        at_us = await self._next_us(_snapshot_clock(key.topic))
        await self.advance_clock(_snapshot_clock(key.topic), at_us)
        await self._session.execute(self._tables.put_snapshot(key, snapshot, at_us=at_us))

    async def delete_snapshots(
        self, key: JournalKey, *, to_seq_nr: int, from_seq_nr: int = SEQ_NR_MIN, to_timestamp_ms: int | None = None
    ) -> None:
        """See `SnapshotStore.delete_snapshots`."""
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        await self._drop_snapshots(
            key, lambda found: from_seq_nr <= found.seq_nr <= to_seq_nr and found.timestamp_ms <= until_ms
        )

    async def drop_topic(self, topic: str) -> None:
        """See `RetiringStore`. It scans the partition keys of all topics, because no table is indexed by topic."""
        tables, session = self._tables, self._session
        settings = {
            key: text for key, text in await session.execute(tables.bound("settings")) if is_setting_of(key, topic)
        }
        at_us = await self._after_all_writes(topic, settings)
        for table, topic_column, deletion in (
            ("metajournal", 0, "drop_heads"),
            ("journal", 1, "drop_segment"),
            ("snapshot", 1, "drop_snapshots"),
        ):
            async for page in partition_keys(session, table):
                await session.execute_all(
                    [tables.bound(deletion, at_us, *row) for row in page if row[topic_column] == topic]
                )
        for key, text in settings.items():
            if key.startswith(APPLIED_END_SETTING.format(topic=topic, partition="")):  # see `raise_setting`
                await session.execute(tables.bound("drop_rising_setting", int(text), key))
            else:
                await session.execute(tables.bound("drop_setting", key))
        for partition in await self.pointers(topic):
            await session.execute(tables.bound("drop_pointer", topic, partition))
        self._returned.forget(topic)

    async def _after_all_writes(self, topic: str, settings: Mapping[str, str]) -> int:
        """Reserve a timestamp above those of a topic's rows, and below those of a later topic with the same name."""
        clocks = (topic, _snapshot_clock(topic))
        at_us = max([await self._next_us(scope) for scope in clocks])
        for key, text in settings.items():
            if key.startswith(WRITE_TIMES_SETTING.format(topic=topic, partition="")):
                times = decode_write_times(text)
                at_us = max(at_us, times.at_us(times.end))
        for scope in clocks:
            await self.advance_clock(scope, at_us)
        return at_us

    async def write_times(self, topic_partition: TopicPartition, *, last: int) -> tuple[WriteTimes, PointerRow | None]:
        """Return the timestamps of the offsets after the pointer, and the pointer. Assign any up to `last` first.

        Raises:
            Retriable: other replicators were first in every attempt.
        """
        tables = self._tables
        key = WRITE_TIMES_SETTING.format(topic=topic_partition.topic, partition=topic_partition.partition)
        for _ in range(_SWAPS_MAX):
            stored = await self.setting(key)  # before the pointer, which then covers every run that has been dropped
            pointer = await self.stored_pointer(topic_partition)
            times = decode_write_times(stored)
            if last < times.end or (pointer is not None and last <= pointer.offset):
                return times, pointer
            now_us = await self._next_us(topic_partition.topic)
            times = times.extended(last + 1, pointer=-1 if pointer is None else pointer.offset, now_us=now_us)
            text = encode_write_times(times)
            swap = (
                tables.bound("create_setting", key, text)
                if stored is None
                else tables.bound("swap_setting", text, key, stored)
            )
            ((is_applied, *_),) = await self._session.execute(swap)
            if is_applied:
                return times, pointer
        raise Retriable(
            f"{self._location}: other replicators keep writing {topic_partition}",
            hint="check that all replicators of this store use the same consumer group",
        )

    async def advance_clock(self, scope: str, to_us: int) -> None:
        """Record that timestamps up to `to_us` may be in use. The value is its own timestamp, so the highest wins."""
        self._now_us = max(self._now_us, to_us)
        key = CLOCK_SETTING.format(scope=scope)
        await self._session.execute(self._tables.bound("put_setting", key, str(to_us), to_us))

    async def _next_us(self, scope: str) -> int:
        """Return the local time, raised above the stored clock."""
        used_us = int(await self.setting(CLOCK_SETTING.format(scope=scope)) or 0)
        return max(self.now_us(), used_us + 1)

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
        found: set[int] = set()
        async for page in partition_keys(self._session, "metajournal"):
            found.update(segment for name, segment in page if name == topic)
        return sorted(found)

    async def _segments(self, key: JournalKey, seq_range: SeqRange, segment_size: int) -> Sequence[int]:
        """Return the segments that may hold rows of a range, in ascending order."""
        segments = event_segments(seq_range, segment_size)
        if len(segments) <= SEGMENTS_WALKED_MAX:
            return segments
        found: set[int] = set()
        async for page in partition_keys(self._session, "journal"):
            found.update(number for key_id, topic, number in page if (topic, key_id) == key and number in segments)
        return sorted(found)

    async def _pages(
        self, key: JournalKey, segment: int, within: SeqRange, first_rows: int
    ) -> AsyncIterator[Sequence[EventRow]]:
        """Yield a segment's rows in pages. There is always a first page, which may be empty."""
        statement = self._tables.bound("events", key.id, key.topic, segment, within.first, within.last)
        async for page in event_pages(self._session, statement, first_rows=first_rows):
            yield [event_of(row) for row in page]

    async def _drop_snapshots(self, key: JournalKey, is_dropped: Callable[[FoundSnapshot], bool]) -> None:
        rows = await self._session.execute(self._tables.bound("snapshots", key.id, key.topic))
        dropped = [found for found in map(found_snapshot_of, rows) if is_dropped(found)]
        if not dropped:
            return
        at_us = max(found.written_us for found in dropped) + 1
        await self.advance_clock(_snapshot_clock(key.topic), at_us)
        await self._session.execute_all(
            [
                self._tables.bound("drop_snapshot", at_us, key.id, key.topic, found.record_id, found.seq_nr)
                for found in dropped
            ]
        )


def _snapshot_clock(topic: str) -> str:
    return f"{topic}:snapshots"
