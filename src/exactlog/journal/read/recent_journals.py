"""A cache of the entities that this process has recently read or written, so that a command need not read them again.

Every load still has a read barrier and gets a new view, which decides the incarnation and the range of events. The
events stay encoded, so no two callers share an object of the application.
"""

import asyncio
import math
import time
from collections import OrderedDict
from collections.abc import AsyncIterator, Sequence
from sys import getsizeof
from typing import Final, NamedTuple
from uuid import UUID

from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import SEQ_NR_MIN, JournalKey, SeqNr, SeqRange
from exactlog.core.journal.state import JournalState
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import JournalView, StoredState, ViewLoader
from exactlog.journal.settings import JournalSettings

LIFETIME_S: Final = 59.0
"""An entry is dropped after this long even if it is in use, so erased events are gone within a minute."""
_EXPIRY_INTERVAL_S: Final = 0.5
_JOURNALS_MIN: Final = 4
"""One journal may take only this share of the cache."""
_ENTRY_BYTES: Final = 1_200
_ROW_BYTES: Final = 700
_ITEM_BYTES: Final = 100
"""The memory of an entry, a row, and a tag or header, without their texts and payloads."""


class _Run(NamedTuple):
    """All events of an incarnation from number `first` on that were written before offset `end`; at least one."""

    record_id: UUID | None
    first: int
    end: int
    rows: Sequence[EventRow]
    size_bytes: int

    @property
    def last(self) -> SeqNr:
        return self.rows[-1].seq_nr


class _Entry:
    """One journal.

    Attributes:
        stored: its state in the store, as read at `read_at`.
        lacks_snapshot: the store has had no snapshot of it at some time since then.
    """

    __slots__ = ("expires_at", "lacks_snapshot", "read_at", "run", "stored")

    def __init__(self) -> None:
        self.expires_at = time.monotonic() + LIFETIME_S
        self.stored: StoredState | None = None
        self.read_at = -math.inf
        self.lacks_snapshot = False
        self.run: _Run | None = None

    @property
    def size_bytes(self) -> int:
        return _ENTRY_BYTES + (0 if self.run is None else self.run.size_bytes)


class RecentJournals:
    """A cache in front of a `ViewLoader` and an `EventReader`.

    A call fills only the entry that it found when it began. So it cannot undo a drop that happened while it waited.

    Attributes:
        size_bytes: the estimated memory of all entries.
    """

    def __init__(self, views: ViewLoader, reader: EventReader, settings: JournalSettings) -> None:
        self.size_bytes = 0
        self._views = views
        self._reader = reader
        self._bytes_max = settings.recent_bytes_max
        self._run_bytes_max = settings.recent_bytes_max // _JOURNALS_MIN
        self._remembered_s = settings.remembered_ms / 1000
        self._entries: OrderedDict[JournalKey, _Entry] = OrderedDict()  # oldest first
        self._by_use: OrderedDict[JournalKey, None] = OrderedDict()  # least recently loaded first
        self._expiry: asyncio.TimerHandle | None = None
        views.topics.trims.listeners.append(self._forget)

    async def load(self, key: JournalKey) -> JournalView:
        """Return the journal's current view. Raises the errors of `ViewLoader.load`."""
        self._by_use[key] = None
        self._by_use.move_to_end(key)
        entry = self._entries.get(key) or self._add(key)
        now = time.monotonic()
        earlier = entry.stored if now - entry.read_at < self._remembered_s else None
        view = await self._views.load(key, earlier)
        if view.stored is not earlier and view.end:  # the view of a missing topic has no partition
            entry.stored = view.stored
            entry.read_at = now
            entry.lacks_snapshot = False
        return view

    async def read_view(self, key: JournalKey, view: JournalView, wanted: SeqRange) -> AsyncIterator[EventRow]:
        """Yield and raise what `EventReader.read_view` would."""
        state = view.state
        if state is None:
            return
        first = SeqNr(max(wanted.first, state.delete_to + 1))
        last = SeqNr(min(wanted.last, state.seq_nr))
        if first > last:
            return
        entry = self._entries.get(key)
        run = None if entry is None else entry.run
        if run is not None and (run.record_id != state.record_id or not run.first <= first <= run.last):
            run = None
        if run is not None and last <= run.last and view.changed_at < run.end:
            kept = [row for row in run.rows if first <= row.event.seq_nr <= last]
            if first > run.first and last == run.last:  # a snapshot or a delete has replaced the earlier events
                self._put(key, entry, _Run(run.record_id, first, run.end, kept, sum(map(_size_of, kept))))
            for row in kept:
                yield row
            return
        rows: list[EventRow] = []
        size_bytes = 0
        async with closing(self._continued(key, view, run, SeqRange(first, last))) as found:
            async for row in found:
                if size_bytes <= self._run_bytes_max:
                    rows.append(row)
                    size_bytes += _size_of(row)
                yield row
        if last == state.seq_nr:
            self._put(key, entry, _Run(state.record_id, first, view.end, rows, size_bytes))

    def add_own(self, record: ActionRecord, after: JournalState | None) -> None:
        """Add an append of this process that has taken effect, if its journal was recently loaded."""
        entry = self._entries.get(record.key)
        if entry is None or after is None:
            return
        rows = rows_of(record, record_id=after.record_id)
        added = _Run(after.record_id, rows[0].seq_nr, record.offset + 1, rows, sum(map(_size_of, rows)))
        run = entry.run
        if run is None or run.record_id != added.record_id:
            self._put(record.key, entry, added)
        # After a gap, another writer's events are missing from the run. It then keeps its old end, so that the next
        # load reads them from the log or the store.
        elif run.last + 1 == added.first:
            joined = _Run(run.record_id, run.first, added.end, [*run.rows, *rows], run.size_bytes + added.size_bytes)
            self._put(record.key, entry, joined)

    def needs_no_snapshot(self, key: JournalKey, view: JournalView) -> bool:
        """Return True if the journal recently had no snapshot, and its events are here from the first one on."""
        entry = self._entries.get(key)
        if entry is None or entry.run is None or entry.stored is not view.stored or not entry.lacks_snapshot:
            return False
        state = view.state
        return state is not None and not state.delete_to and entry.run.first == SEQ_NR_MIN

    def note_no_snapshot(self, key: JournalKey, view: JournalView) -> None:
        """Record that a load from this view has found no snapshot."""
        if (entry := self._entries.get(key)) is not None and entry.stored is view.stored:
            entry.lacks_snapshot = True

    def note_snapshot(self, key: JournalKey) -> None:
        """Make the next load consult the store, in which this process has saved a snapshot."""
        if (entry := self._entries.get(key)) is not None:
            entry.stored = None

    def discard(self, key: JournalKey) -> None:
        """Drop all that is kept of a journal."""
        if (entry := self._entries.pop(key, None)) is not None:
            del self._by_use[key]
            self.size_bytes -= entry.size_bytes

    def close(self) -> None:
        """Drop everything, and keep nothing from now on."""
        self._bytes_max = 0
        self._evict()
        if self._expiry is not None:
            self._expiry.cancel()

    async def _continued(
        self, key: JournalKey, view: JournalView, run: _Run | None, wanted: SeqRange
    ) -> AsyncIterator[EventRow]:
        """Yield the events of a journal that others have written to since `run`.

        The run's last event is read again. If an operator has skipped its record or accepted its loss, another event
        can have its number.
        """
        if run is not None and run.last <= wanted.last:
            async with closing(self._reader.read_view(key, view, SeqRange(run.last, wanted.last))) as newer:
                again = await anext(newer, None)
                if again is not None and again.place == run.rows[-1].place:
                    for row in run.rows:
                        if row.seq_nr >= wanted.first:
                            yield row
                    async for row in newer:
                        yield row
                    return
        async with closing(self._reader.read_view(key, view, wanted)) as rows:
            async for row in rows:
                yield row

    def _add(self, key: JournalKey) -> _Entry:
        entry = self._entries[key] = _Entry()
        self.size_bytes += entry.size_bytes
        self._evict()
        if self._expiry is None:
            self._expire()
        return entry

    def _put(self, key: JournalKey, entry: _Entry | None, run: _Run) -> None:
        if entry is None or entry is not self._entries.get(key):
            return
        self.size_bytes -= entry.size_bytes
        has_incarnation = run.record_id is not None  # journals of older versions of kafka-journal have none
        entry.run = run if has_incarnation and run.size_bytes <= self._run_bytes_max else None
        self.size_bytes += entry.size_bytes
        self._evict()

    def _evict(self) -> None:
        while self.size_bytes > self._bytes_max:
            self.discard(next(iter(self._by_use)))

    def _expire(self) -> None:
        self._expiry = None
        while self._entries:
            key, oldest = next(iter(self._entries.items()))
            if (left_s := oldest.expires_at - time.monotonic()) > 0:
                self._expiry = asyncio.get_running_loop().call_later(max(left_s, _EXPIRY_INTERVAL_S), self._expire)
                return
            self.discard(key)

    def _forget(self, topic_partition: TopicPartition) -> None:
        for key in [key for key in self._entries if key.topic == topic_partition.topic]:
            self.discard(key)


def _size_of(row: EventRow) -> int:
    payload, metadata = row.event.payload, row.metadata
    size_bytes = _ROW_BYTES + (0 if payload is None else getsizeof(payload.content))
    if row.event_id or metadata.header_data or metadata.payload_data or row.event.tags or row.headers:
        texts = (row.event_id, metadata.header_data, metadata.payload_data, *row.event.tags, *row.headers)
        size_bytes += sum(map(getsizeof, (*texts, *row.headers.values())))
        size_bytes += _ITEM_BYTES * (len(row.event.tags) + len(row.headers))
    return size_bytes
