"""Finds the earlier append that a retry with `event_ids` or an idempotency key repeats.

The first append with ids to a journal reads that journal once to index its ids. Later appends read only the events
that other writers have added since. The ids of events that were deleted before they were indexed are not found.
"""

from collections import Counter
from collections.abc import Sequence
from sys import getsizeof
from typing import Final, NamedTuple
from uuid import UUID

from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.commands import IDEMPOTENCY_HEADER, CommandId
from exactlog.core.journal.errors import EventIdReused
from exactlog.core.journal.events import Event, EventRow
from exactlog.core.journal.expectation import Expectation
from exactlog.core.journal.keys import SEQ_NR_MAX, JournalKey, LogPosition, SeqNr, SeqRange
from exactlog.core.journal.new_actions import NewEvent
from exactlog.core.journal.state import JournalState
from exactlog.core.journal.transaction_key_format import (
    CAUGHT_ERRORS_HEADER,
    TRANSACTION_KEY_HEADER,
    KeyStamp,
    decode_caught_errors,
    decode_stamp,
)
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.append.index_cache import IndexCache
from exactlog.journal.encoding.typed_events import EventCodec, TypedEvents
from exactlog.journal.read.reading import EventReader
from exactlog.journal.read.view import JournalView, StateAtOffset

_INDEX_BYTES: Final = 1_000
_ID_BYTES: Final = 270
_STEP_BYTES: Final = 900
"""The memory of an empty index, of an id or a key without its text, and of a transaction's append."""


class _Indexed(NamedTuple):
    seq_nr: int
    position: LogPosition
    fingerprint: int


class Original(NamedTuple):
    """The events that a command has appended, and the position of that append."""

    first: int
    last: int
    position: LogPosition


class StoredStep(NamedTuple):
    """An append of a transaction with an idempotency key."""

    stamp: KeyStamp
    original: Original
    caught_errors: str | None  # their hash, if the block caught any


class _Index:
    """The ids and keys of one incarnation of a journal, complete up to event `seq_nr`."""

    def __init__(self, record_id: UUID | None) -> None:
        self.record_id = record_id
        self.seq_nr = 0
        self.known: StateAtOffset | None = None  # the last state whose events were all indexed
        self.ids: dict[str, _Indexed] = {}
        self.keys: dict[str, Original] = {}
        self.steps: dict[str, dict[int, StoredStep]] = {}  # by the hash of a transaction's key, and by number
        self.size_bytes = _INDEX_BYTES

    def add(self, row: EventRow, codec: EventCodec) -> None:
        """Index the journal's next event."""
        if row.event_id is not None and row.event_id not in self.ids:
            self.ids[row.event_id] = _Indexed(row.seq_nr, row.place, _fingerprint(row.event, codec))
            self.size_bytes += _ID_BYTES + getsizeof(row.event_id)
        if (key := row.headers.get(IDEMPOTENCY_HEADER)) is not None:
            known = self.keys.get(key)
            if known is None:
                self.size_bytes += _ID_BYTES + getsizeof(key)
            first = known.first if known is not None and known.position == row.place else row.seq_nr
            self.keys[key] = Original(first, row.seq_nr, row.place)
        if (text := row.headers.get(TRANSACTION_KEY_HEADER)) is not None and (stamp := decode_stamp(text)) is not None:
            steps = self.steps.setdefault(stamp.key, {})
            begun = steps.get(stamp.step)
            if begun is None:
                self.size_bytes += _STEP_BYTES
            first = begun.original.first if begun is not None and begun.stamp == stamp else row.seq_nr
            caught = decode_caught_errors(stamp.transaction, row.headers.get(CAUGHT_ERRORS_HEADER, ""))
            steps[stamp.step] = StoredStep(stamp, Original(first, row.seq_nr, row.place), caught)
        self.seq_nr = row.seq_nr

    def original_of(self, command: CommandId) -> Original | None:
        if command.key in self.keys:
            return self.keys[command.key]
        found = [self.ids[event_id] for event_id in command.event_ids if event_id in self.ids]
        if len(found) < len(command.event_ids) or len({each.position for each in found}) != 1:
            return None
        numbers = [each.seq_nr for each in found]
        return Original(min(numbers), max(numbers), found[0].position)


class EventIds:
    """Indexes of the journals that were last appended to with ids. The caller holds the journal's append lock."""

    def __init__(self, reader: EventReader, codec: EventCodec) -> None:
        self._reader = reader
        self._codec = codec
        self._indexes: IndexCache[_Index] = IndexCache()
        self._drops: Counter[str] = Counter()  # by topic

    def forget(self, topic_partition: TopicPartition) -> None:
        """Drop the indexes of a partition's topic."""
        self._indexes.drop_topic(topic_partition.topic)
        self._drops[topic_partition.topic] += 1

    def are_new(self, key: JournalKey, events: Sequence[NewEvent], state: JournalState | None) -> bool:
        """Return True if a journal in this state certainly has none of these ids."""
        if state is None:
            return True
        index = self._indexes.get(key)
        if index is None or index.record_id != state.record_id or index.seq_nr < state.seq_nr:
            return False
        return not any(event.event_id in index.ids for event in events)

    async def find(
        self, key: JournalKey, events: Sequence[NewEvent], expect: Expectation, view: JournalView
    ) -> Appended | None:
        """Return the result of the append that wrote these events, or None if there was none.

        Raises:
            EventIdReused: the journal has some of the ids, but not for exactly these events.
        """
        state = view.state
        if state is None:
            return None
        index = await self._index_of(key, view, state)
        found = [(event, index.ids[event.event_id]) for event in events if event.event_id in index.ids]
        if not found or (len(found) < len(events) and not expect.holds(state)):  # the second case ends in a Conflict
            return None
        for event, indexed in found:
            if indexed.fingerprint != _fingerprint(event, self._codec):
                raise event_id_reused(key, event, indexed.seq_nr, "with another payload or other tags")
        first_event, first = found[0]
        numbers = [indexed.seq_nr for _, indexed in found]
        is_one_append = all(indexed.position == first.position for _, indexed in found) and numbers == sorted(numbers)
        if len(found) < len(events) or not is_one_append:
            raise event_id_reused(key, first_event, first.seq_nr, "in an append of other events")
        return Appended(numbers[-1], *first.position)

    async def find_command(self, key: JournalKey, command: CommandId, view: JournalView) -> Original | None:
        """Return a command's append if the view includes it, whatever its payloads are."""
        if view.state is None:
            return None
        original = (await self._index_of(key, view, view.state)).original_of(command)
        return original if original is not None and original.last <= view.state.seq_nr else None

    async def find_steps(self, key: JournalKey, key_hash: str, view: JournalView) -> list[StoredStep]:
        """Return the appends in a view that have a transaction's key, oldest first."""
        if view.state is None:
            return []
        steps = (await self._index_of(key, view, view.state)).steps.get(key_hash, {})
        return sorted(
            (step for step in steps.values() if step.original.last <= view.state.seq_nr),
            key=lambda step: step.original.first,
        )

    async def _index_of(self, key: JournalKey, view: JournalView, state: JournalState) -> _Index:
        drops = self._drops[key.topic]
        index = self._take(key, state.record_id)
        try:
            if index.seq_nr < state.seq_nr:
                wanted = SeqRange(SeqNr(index.seq_nr + 1), SEQ_NR_MAX)
                async for row in self._reader.read_view(key, view, wanted, index.known):
                    index.add(row, self._codec)
                index.seq_nr = state.seq_nr
                index.known = StateAtOffset(view.topic_partition, view.end - 1, state)
        finally:  # after a timeout or an outage, the next call continues the read
            if drops == self._drops[key.topic]:
                self._put(key, index)
        return index

    def add_own(
        self, key: JournalKey, rows: Sequence[EventRow], *, before: JournalState | None, after: StateAtOffset
    ) -> None:
        """Index an append of this process, so that the next append need not read it back."""
        assert after.state is not None, "the append has taken effect"
        index = self._take(key, after.state.record_id)
        if index.seq_nr == (0 if before is None else before.seq_nr):
            for row in rows:
                index.add(row, self._codec)
            index.seq_nr = after.state.seq_nr
            index.known = after
        self._put(key, index)

    def _take(self, key: JournalKey, record_id: UUID | None) -> _Index:
        index = self._indexes.pop(key)
        return index if index is not None and index.record_id == record_id else _Index(record_id)

    def _put(self, key: JournalKey, index: _Index) -> None:
        self._indexes.put(key, index, index.size_bytes + getsizeof(key.id))


def check_same_events(key: JournalKey, events: Sequence[NewEvent], rows: Sequence[EventRow], codec: EventCodec) -> None:
    """Raise `EventIdReused` unless the rows, which have the ids of the events, also have their content."""
    for event, row in zip(events, rows, strict=True):
        if _fingerprint(event, codec) != _fingerprint(row.event, codec):
            raise event_id_reused(key, event, row.seq_nr, "with another payload or other tags")


def event_id_reused(key: JournalKey, event: NewEvent, seq_nr: int, how: str) -> EventIdReused:
    """Build the error for an id that event `seq_nr` already has."""
    return EventIdReused(
        f"journal {key}: event id {event.event_id!r} was already used for event {seq_nr}, {how}",
        hint="retry with exactly the same events, or give new events new ids",
    )


def _fingerprint(event: Event | NewEvent, codec: EventCodec) -> int:
    """Hash an event in its current revision, so that a retry is recognized after its class has changed."""
    payload = codec.upcast(event.payload) if isinstance(codec, TypedEvents) else event.payload
    return hash((type(payload), None if payload is None else payload.content, event.tags))
