"""`Journal`: the API for the events of one entity."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from datetime import timedelta
from typing import TypeVar
from uuid import UUID

from msgspec.structs import replace

from exactlog.core.journal.actions import Purge
from exactlog.core.journal.append_outcome import Appended
from exactlog.core.journal.conflict import Conflict
from exactlog.core.journal.errors import JournalInputError, NotYetReplicated
from exactlog.core.journal.events import NO_HEADERS, RecordMetadata
from exactlog.core.journal.expectation import ANY, Expectation, expectation_of
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, LogPosition, check_range, check_seq_nr
from exactlog.core.journal.new_actions import NewEvent, check_event_ids, new_delete
from exactlog.core.journal.rows import SnapshotRow
from exactlog.core.journal.validation import (
    NAME_BYTES_MAX,
    check_event_id,
    check_event_id_list,
    check_headers,
    check_integer,
    check_items,
    check_payload,
    check_row_sizes,
    check_tags,
    check_text,
)
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.journal.appending import Draft, outcome_unknown
from exactlog.journal.entity import Entity, UnmatchedStateError, folded_to, load_entity
from exactlog.journal.event_record import (
    Envelope,
    EventRecord,
    Snapshot,
    event_record_of,
    expire_after_of,
    json_text_of,
)
from exactlog.journal.parts import Fold, Parts
from exactlog.journal.read.view import JournalView, StateAtOffset

State = TypeVar("State")


class Journal:
    """The journal with one topic and id. Creating the object sends no request, and the journal need not exist.

    Every call sees all writes that were acknowledged before it started. Any call can also raise:

        Retriable      the log or the store is temporarily unavailable
        HeadLost       records were deleted from the log before they were replicated
        StoreMismatch  the store was filled from another log
        Repartitioned  the topic's partition count changed after journals were written to it
        DecodeError    an action of this journal is malformed
    """

    def __init__(self, key: JournalKey, parts: Parts) -> None:
        self.key = key
        self._parts = parts
        # The last event up to which this object has read or appended without a gap. None before the first call.
        self._seen_seq_nr: int | None = None
        # The journal's state at this object's first `for_writing`, as an expectation.
        self._first_loaded: Expectation | None = None

    async def append(
        self,
        events: Iterable[object],
        expect: Expectation | int = ANY,
        *,
        event_ids: Sequence[str | UUID] = (),
        metadata: object = None,
        headers: Mapping[str, str] = NO_HEADERS,
        expire_after: ExpireAfter | timedelta | str | int | None = None,
    ) -> Appended:
        """Append events atomically. They are durable and visible to all readers when this returns.

        Args:
            events: a list of objects that the codec can encode, or of `Envelope`s. They are numbered after the
                journal's last event, unless an envelope has a `seq_nr`.
            expect: `ANY`, `NO_STREAM`, `EXISTS`, or the sequence number of the last event.
            event_ids: one id per event, unique in this journal. A retry with the same ids and events writes nothing and
                returns the original result.
            metadata: any JSON value. It is stored in the action header.
            headers: record headers, with text values.
            expire_after: the journal may be purged this long after its last append: "30 days", a number of
                milliseconds, or a `timedelta`. An append without it clears the expiry.

        Raises:
            Conflict: the expectation failed. The append has no effect.
            ForkedJournalError: explicit sequence numbers were already used.
            EventIdReused: the journal has these ids for other events.
            JournalInputError: an argument is invalid. Nothing was written.
            OutcomeUnknownError: the append may have taken effect. A retry with `event_ids` is safe.
        """
        draft = self.draft(
            events, expect, event_ids=event_ids, metadata=metadata, headers=headers, expire_after=expire_after
        )
        appended = await self._parts.appender.append(self.key, draft)
        if self._seen_seq_nr in {None, appended.seq_nr - len(draft.events)} or draft.expect.seq_nr is not None:
            self._seen_seq_nr = appended.seq_nr
        return appended

    def draft(
        self,
        events: Iterable[object],
        expect: Expectation | int = ANY,
        *,
        event_ids: Sequence[str | UUID] = (),
        metadata: object = None,
        headers: Mapping[str, str] = NO_HEADERS,
        expire_after: ExpireAfter | timedelta | str | int | None = None,
    ) -> Draft:
        """Validate and encode an append without writing it. Takes the arguments of `append`."""
        check_text(self.key.id, what="a journal id", bytes_max=NAME_BYTES_MAX)
        encoded = tuple(map(self._encoded, check_items(events, what="events")))
        event_ids = check_event_id_list(event_ids)
        if not encoded:
            raise JournalInputError("an append needs at least one event", hint="skip the call when there are no events")
        if event_ids:
            if len(event_ids) != len(encoded):
                raise JournalInputError(
                    f"{len(event_ids)} ids for {len(encoded)} events", hint="pass one id for each event"
                )
            encoded = tuple(
                replace(event, event_id=event_id) for event, event_id in zip(encoded, event_ids, strict=True)
            )
        check_event_ids(encoded)
        headers, metadata_text = check_headers(headers), json_text_of(metadata)
        check_row_sizes(
            (event.payload for event in encoded),
            (metadata_text, *headers, *headers.values()),
            row_bytes_max=self._parts.row_bytes_max,
        )
        return Draft(
            events=encoded,
            expect=expectation_of(expect),
            metadata=RecordMetadata(metadata_text, None, expire_after_of(expire_after)),
            headers=headers,
        )

    @asynccontextmanager
    async def for_writing(
        self, initial: Callable[[], State], evolve: Callable[[State, object], State], *, allow_deleted: bool = False
    ) -> AsyncIterator[Entity[State]]:
        """Load the entity, and append its queued events when the block ends if the journal has not changed.

            async with journal.for_writing(Order, evolve) as order:
                if not order.state.is_paid:
                    order.append(Paid(by="card"))

        Loading starts from the newest snapshot that decodes to the type of the initial state. If the block raises,
        nothing is appended.

        Args:
            initial: returns the state before the first event. A class will do.
            evolve: returns the state after an event. It must have no side effects.
            allow_deleted: load the entity even if early events are deleted and no snapshot includes them.

        Raises:
            SnapshotMissing: early events are deleted, and no usable snapshot includes them.
            Conflict: at the end of the block, if another writer has appended to or purged the journal.
        """
        entity, expect = await load_entity(self.key, self._parts, Fold(initial, evolve, allow_deleted))
        if self._first_loaded is None:
            self._first_loaded = expect
        self._seen_seq_nr = entity.seq_nr or 0
        yield entity
        if entity.events:
            entity.appended = await self.append(entity.events, expect, metadata=entity.metadata, headers=entity.headers)

    async def read(self, from_seq: int = 1, to_seq: int | None = None) -> AsyncIterator[EventRecord]:
        """Yield the events from `from_seq` to `to_seq`, inclusive, as of the moment when iteration starts.

        Raises:
            JournalInputError: the range is invalid.
            JournalDeleted: the events were deleted during the read.
            ForkedJournalError: the store has two events with the same number.
        """
        wanted = check_range(from_seq, SEQ_NR_MAX if to_seq is None else to_seq)
        codec = self._parts.codec
        async for row in self._parts.reader.read(self.key, wanted):
            self._seen_seq_nr = row.seq_nr
            yield event_record_of(row, codec)

    async def read_replicated(
        self, from_seq: int = 1, to_seq: int | None = None, *, at_least: Appended | LogPosition | None = None
    ) -> AsyncIterator[EventRecord]:
        """Yield events from the store alone. The result may lag behind the log, and nothing is written.

        Args:
            from_seq: the first sequence number.
            to_seq: the last sequence number.
            at_least: the result of a write to this journal that the read must include.

        Raises:
            NotYetReplicated: the store has not reached `at_least`.
            JournalInputError: the range is invalid.
        """
        wanted = check_range(from_seq, SEQ_NR_MAX if to_seq is None else to_seq)
        parts = self._parts
        stored = await parts.views.stored(self.key)
        if at_least is not None and stored.offset < at_least.offset:
            raise NotYetReplicated(
                f"journal {self.key}: the store has reached offset {stored.offset} of {stored.topic_partition}, not "
                f"yet {at_least.offset}",
                hint="use read(), which includes unreplicated events, or wait for the replicator",
            )
        if stored.head is None:
            return
        async for row in parts.store.rows(self.key, stored.head, wanted):
            if row.seq_nr <= stored.head.seq_nr:
                self._seen_seq_nr = row.seq_nr
                yield event_record_of(row, parts.codec)

    async def pointer(self) -> int | None:
        """Return the last sequence number, even if that event is deleted, or None if the journal does not exist."""
        state = (await self._parts.views.load(self.key)).state
        return None if state is None else state.seq_nr

    async def delete(self, to: int) -> LogPosition | None:
        """Delete the existing events up to number `to`. Later events and the numbering are not affected.

        Return the position of the delete in the log, or None if the journal does not exist.
        """
        parts = self._parts
        to = check_seq_nr(to, what="the number to delete to")
        view = await parts.views.load(self.key)
        delete = new_delete(to, state=view.state, writer=parts.writer)
        if delete is None or view.state is None:
            return None
        # The record id protects a new incarnation that starts before the delete is written.
        expect = Expectation(exists=True, record_id=view.state.record_id)
        record = await parts.log.write(self.key, await self._partition_for_write(), replace(delete, expect=expect))
        return record.place

    async def purge(self, *, expect: Expectation | int = ANY) -> LogPosition:
        """Remove the journal with its snapshots. The next append starts again at event 1.

        Raises:
            Conflict: the expectation failed, and the journal is unchanged.
        """
        parts = self._parts
        expected = expectation_of(expect)
        topic_partition = await self._partition_for_write()
        async with parts.appender.states.lock(self.key):
            known = None if expected.is_any else await parts.appender.load(self.key)
            purge = Purge(origin=parts.writer.origin, version=parts.writer.version, expect=expected)
            record = await parts.log.write(self.key, topic_partition, purge)
            if known is None:
                parts.appender.states.put(self.key, StateAtOffset(topic_partition, record.offset, None))
            else:
                try:
                    before = await parts.views.state_at(self.key, known, end=record.offset)
                except ExactlogError as error:
                    raise outcome_unknown(record, error) from error
                if not expected.holds(before):
                    raise Conflict(self.key, expected=expected, actual=None if before is None else before.seq_nr)
            self._seen_seq_nr = None
            return record.place

    async def mark(self, mark_id: str) -> LogPosition:
        """Write a mark with this id and return its position. A mark does not change the journal."""
        check_text(mark_id, what="a mark id")
        return (await self._parts.views.write_mark(self.key, await self._partition_for_write(), mark_id)).place

    async def snapshot(self, state: object, *, seq_nr: int | None = None, metadata: object = None) -> int:
        """Save an entity's state, and return the number of the last event that it includes.

        A snapshot is written directly to the store, not to the log. It replaces one with the same number.

        Without `seq_nr` the number is inferred. If this process loaded the entity with `for_writing`, the events are
        replayed to find the one after which the state equals `state`. Otherwise it is the journal's last event,
        provided that this object has not read or appended up to an earlier one only.

        Args:
            state: an object that the codec can encode.
            seq_nr: the last event that the state includes. Pass it whenever other writers may append.
            metadata: any JSON value.

        Raises:
            JournalInputError: the journal or the event does not exist, or the number cannot be inferred.
        """
        parts = self._parts
        payload, metadata_text = check_payload(parts.codec.encode(state)), json_text_of(metadata)
        check_row_sizes((payload,), (metadata_text,), row_bytes_max=parts.row_bytes_max)
        view = await parts.views.load(self.key)
        found = view.state
        if found is None:
            raise JournalInputError(f"cannot take a snapshot of journal {self.key}: it does not exist")
        number = await self._number_of(state, view, found.seq_nr) if seq_nr is None else check_seq_nr(seq_nr)
        if number > found.seq_nr:
            raise JournalInputError(
                f"cannot take a snapshot of journal {self.key} at event {number}: its last event is {found.seq_nr}"
            )
        row = SnapshotRow(
            seq_nr=number,
            record_id=found.record_id,
            place=_last_seen(view.topic_partition.partition, view.end),
            timestamp_ms=parts.clock.now_ms(),
            payload=payload,
            metadata=metadata_text,
        )
        await parts.views.topics.bind_store(view.topic_partition, view.end)
        await parts.store.save_snapshot(self.key, row)
        return number

    async def latest_snapshot(self, *, to_seq: int | None = None, to_timestamp: int | None = None) -> Snapshot | None:
        """Return the newest snapshot of the journal's current incarnation, or None.

        Args:
            to_seq: ignore snapshots after this event.
            to_timestamp: ignore snapshots taken after this time, in epoch milliseconds.
        """
        parts = self._parts
        state = (await parts.views.load(self.key)).state
        if state is None:
            return None
        to_seq_nr = state.seq_nr if to_seq is None else min(state.seq_nr, check_seq_nr(to_seq))
        row = await parts.store.latest_snapshot(
            self.key, record_id=state.record_id, to_seq_nr=to_seq_nr, to_timestamp_ms=to_timestamp
        )
        return None if row is None else parts.snapshot_of(row)

    async def delete_snapshots(self, to: int, *, first: int = SEQ_NR_MIN, to_timestamp: int | None = None) -> None:
        """Delete the snapshots with numbers from `first` to `to`, of any incarnation of the journal.

        Args:
            to: the last sequence number.
            first: the first sequence number.
            to_timestamp: keep snapshots taken after this time, in epoch milliseconds.

        Raises:
            JournalInputError: the range is invalid.
        """
        numbers = check_range(first, to)
        if to_timestamp is not None:
            to_timestamp = check_integer(to_timestamp, what="to_timestamp", minimum=-(2**63))
        await self._parts.store.delete_snapshots(
            self.key, from_seq_nr=numbers.first, to_seq_nr=numbers.last, to_timestamp_ms=to_timestamp
        )

    async def _partition_for_write(self) -> TopicPartition:
        check_text(self.key.id, what="a journal id", bytes_max=NAME_BYTES_MAX)
        await self._parts.views.topics.prepare_write(self.key.topic)
        return await self._parts.log.partition_of(self.key)

    async def _number_of(self, state: object, view: JournalView, last_seq_nr: int) -> int:
        """Return the sequence number for a snapshot whose caller did not state one."""
        try:
            folded = await folded_to(self.key, self._parts, view, state)
        except UnmatchedStateError:
            # The caller may have adjusted the state. Its number is certain only if the journal has not changed since.
            if self._first_loaded is None or not self._first_loaded.holds(view.state):
                raise
            return last_seq_nr
        if folded is not None:
            return folded
        if self._seen_seq_nr not in {None, last_seq_nr}:
            raise JournalInputError(
                f"journal {self.key}: cannot determine which events this state includes, because this object has seen "
                f"events up to {self._seen_seq_nr} and the last one is {last_seq_nr}",
                hint="pass seq_nr, the number of the last event in the state",
            )
        return last_seq_nr

    def _encoded(self, event: object) -> NewEvent:
        codec = self._parts.codec
        if not isinstance(event, Envelope):
            return NewEvent(check_payload(codec.encode(event)))
        return NewEvent(
            check_payload(codec.encode(event.event)),
            check_tags(event.tags),
            None if event.seq_nr is None else check_seq_nr(event.seq_nr),
            None if event.event_id is None else check_event_id(event.event_id),
        )


def _last_seen(partition: int, end: int) -> LogPosition:
    return LogPosition(partition, Offset(max(0, end - 1)))
