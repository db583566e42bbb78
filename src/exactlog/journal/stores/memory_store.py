"""An in-memory store, for tests and for processes that rebuild it from the log at startup."""

from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from datetime import date
from functools import partial
from typing import Self
from uuid import UUID, uuid4

from msgspec.structs import replace

from exactlog.core.journal.batches import Batch
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.key_journal import plan_batches
from exactlog.core.journal.key_plan import KeyPlan, PlanContext
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey, SeqRange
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
from exactlog.core.journal.segments import event_segment
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.stores.counted_rows import CountedRows, range_within
from exactlog.journal.stores.event_journal_store_format import is_setting_of
from exactlog.journal.stores.sorted_rows import SortedRows
from exactlog.journal.stores.write_path import PartitionTier, TopicTier, after_pointer, check_segment_size

type _Segments = dict[int, SortedRows]
"""One journal's rows, by segment."""
type _Snapshots = dict[tuple[int, UUID | None], SnapshotRow]


class MemoryJournalStore:
    """A `JournalStore` in dictionaries. It starts empty and keeps its data after it is closed.

    Args:
        segment_size: the segment size for new journals.
    """

    def __init__(self, *, segment_size: int = SEGMENT_SIZE_DEFAULT) -> None:
        self._segment_size = check_segment_size(segment_size)
        self._heads: dict[JournalKey, HeadRow] = {}
        self._rows: dict[JournalKey, _Segments] = {}
        self._pointers: dict[TopicPartition, PointerRow] = {}
        self._snapshots: dict[JournalKey, _Snapshots] = {}
        self._settings: dict[str, str] = {}
        self._id = uuid4()

    async def store_id(self) -> UUID:
        """See `IdentifiedStore.store_id`."""
        return self._id

    async def setting(self, key: str) -> str | None:
        """See `IdentifiedStore.setting`."""
        return self._settings.get(key)

    async def put_setting(self, key: str, value: str, *, replace: bool = False) -> str:
        """See `IdentifiedStore.put_setting`."""
        if replace:
            self._settings[key] = value
        return self._settings.setdefault(key, value)

    async def swap_setting(self, key: str, *, old: str, new: str) -> None:
        """See `SwappingSettings`."""
        if self._settings.get(key) == old:
            self._settings[key] = new

    # --- reading ------------------------------------------------------------------------------------------------------

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `EventualJournal.pointer`."""
        return self._pointers.get(topic_partition)

    async def pointers(self, topic: str) -> Mapping[int, PointerRow]:
        """See `EventualJournal.pointers`."""
        return {partition: pointer for (name, partition), pointer in self._pointers.items() if name == topic}

    async def head(self, key: JournalKey) -> HeadRow | None:
        """See `EventualJournal.head`."""
        return self._heads.get(key)

    async def rows(self, key: JournalKey, head: HeadRow, seq_range: SeqRange) -> AsyncIterator[EventRow]:
        """See `EventualJournal.rows`."""
        within = range_within(head, seq_range)
        if within is None:
            return
        for row in CountedRows(key, head).of(self._rows_in(key, within)):
            yield row

    async def ids(self, topic: str) -> AsyncIterator[str]:
        """See `EventualJournal.ids`."""
        for key in [key for key in self._heads if key.topic == topic]:
            yield key.id

    async def due(self, topic: str, *, through: date) -> AsyncIterator[DueJournal]:
        """See `EventualJournal.due`."""
        for key, head in list(self._heads.items()):
            if key.topic == topic and head.expiry is not None and head.expiry.on <= through:
                yield DueJournal(key=key, expire_on=head.expiry.on, seq_nr=head.seq_nr, record_id=head.record_id)

    async def latest_snapshot(
        self,
        key: JournalKey,
        *,
        record_id: UUID | None,
        to_seq_nr: int | None = None,
        to_timestamp_ms: int | None = None,
    ) -> SnapshotRow | None:
        """See `EventualJournal.latest_snapshot`."""
        wanted = [
            snapshot
            for snapshot in self._snapshots.get(key, {}).values()
            if snapshot.record_id == record_id
            and (to_seq_nr is None or snapshot.seq_nr <= to_seq_nr)
            and (to_timestamp_ms is None or snapshot.timestamp_ms <= to_timestamp_ms)
        ]
        return max(wanted, key=lambda snapshot: snapshot.seq_nr, default=None)

    # --- writing ------------------------------------------------------------------------------------------------------

    async def topics(self) -> frozenset[str]:
        """See `ReplicatedJournal.topics`."""
        return frozenset(topic for topic, _ in self._pointers)

    def topic(self, topic: str) -> TopicTier:
        """See `ReplicatedJournal.topic`."""
        return TopicTier(topic, partial(PartitionTier, self, segment_size=self._segment_size))

    async def raise_pointer(self, topic_partition: TopicPartition, offset: int, *, now_ms: int) -> None:
        """See `WrittenTables.raise_pointer`."""
        pointer = self._pointers.get(topic_partition)
        if pointer is None:
            self._pointers[topic_partition] = PointerRow(offset=offset, created_ms=now_ms, updated_ms=now_ms)
        elif pointer.offset < offset:
            self._pointers[topic_partition] = replace(pointer, offset=offset, updated_ms=now_ms)

    def key_journal(self, key: JournalKey, context_at: Callable[[int], PlanContext]) -> _MemoryKeyJournal:
        """See `WrittenTables.key_journal`."""
        return _MemoryKeyJournal(self, key, context_at)

    async def carry_out(self, key: JournalKey, steps: Sequence[Step]) -> None:
        """Execute steps in order."""
        for step in steps:
            self._execute(key, step)

    async def save_snapshot(self, key: JournalKey, snapshot: SnapshotRow) -> None:
        """See `SnapshotStore.save_snapshot`."""
        self._snapshots.setdefault(key, {})[snapshot.seq_nr, snapshot.record_id] = snapshot

    async def delete_snapshots(
        self, key: JournalKey, *, to_seq_nr: int, from_seq_nr: int = SEQ_NR_MIN, to_timestamp_ms: int | None = None
    ) -> None:
        """See `SnapshotStore.delete_snapshots`."""
        until_ms = TIMESTAMP_MS_MAX if to_timestamp_ms is None else to_timestamp_ms
        self._drop_snapshots(
            key,
            lambda snapshot: from_seq_nr <= snapshot.seq_nr <= to_seq_nr and snapshot.timestamp_ms <= until_ms,
        )

    async def drop_topic(self, topic: str) -> None:
        """See `RetiringStore`."""
        self._heads = {key: head for key, head in self._heads.items() if key.topic != topic}
        self._rows = {key: rows for key, rows in self._rows.items() if key.topic != topic}
        self._snapshots = {key: rows for key, rows in self._snapshots.items() if key.topic != topic}
        self._settings = {key: value for key, value in self._settings.items() if not is_setting_of(key, topic)}
        self._pointers = {key: pointer for key, pointer in self._pointers.items() if key.topic != topic}

    async def close(self) -> None:
        """Do nothing, because the store holds no resources."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    # --- steps --------------------------------------------------------------------------------------------------------

    def _execute(self, key: JournalKey, step: Step) -> None:
        match step:
            case WriteRows(rows=rows, segment_size=segment_size):
                segments = self._rows.setdefault(key, {})
                for row in rows:
                    number = event_segment(row.seq_nr, segment_size)
                    if number not in segments:
                        segments[number] = SortedRows()
                    segments[number].put(row)
            case DeleteRows(range=deleted):
                self._delete_rows(key, deleted)
            case PutHead(head=head):
                self._heads[key] = head
            case DropHead():
                self._heads.pop(key, None)
            case DropSnapshots(place=position):
                self._drop_snapshots(
                    key,
                    lambda snapshot: (
                        snapshot.place.partition == position.partition and snapshot.place.offset <= position.offset
                    ),
                )

    def _delete_rows(self, key: JournalKey, deleted: SeqRange) -> None:
        segments = self._rows.get(key, {})
        for number in [number for number, rows in segments.items() if rows.has_any(deleted)]:
            segments[number].drop(deleted)
            if not segments[number]:
                del segments[number]

    def _drop_snapshots(self, key: JournalKey, is_dropped: Callable[[SnapshotRow], bool]) -> None:
        snapshots = self._snapshots.get(key, {})
        self._snapshots[key] = {row_key: row for row_key, row in snapshots.items() if not is_dropped(row)}

    def _rows_in(self, key: JournalKey, within: SeqRange) -> Iterator[EventRow]:
        """Yield rows lazily. Concurrent writes and deletes may or may not be seen."""
        segments = self._rows.get(key, {})
        for number in sorted(number for number, rows in segments.items() if rows.has_any(within)):
            yield from segments.get(number, SortedRows()).within(within)


class _MemoryKeyJournal:
    def __init__(self, store: MemoryJournalStore, key: JournalKey, context_at: Callable[[int], PlanContext]) -> None:
        self._store = store
        self._key = key
        self._context_at = context_at

    async def apply(self, batches: Sequence[Batch], *, now_ms: int) -> KeyPlan:
        context = self._context_at(now_ms)
        batches = after_pointer(batches, await self._store.pointer(context.topic_partition))
        plan = plan_batches(await self._store.head(self._key), batches, context)
        await self._store.carry_out(self._key, plan.steps)
        return plan
