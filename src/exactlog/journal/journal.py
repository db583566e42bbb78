"""One journal: an entity's events."""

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
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, Place, check_range, check_seq_nr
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
from exactlog.journal.entity import Entity, folded_to, load_entity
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
    """A journal, by topic and id. Nothing is asked before the first call; it need not exist.

    Every call sees whatever was answered to anybody before it began. What each can raise beside what it says:

        Retriable      the log or the store cannot be asked for now, or not in time
        HeadLost       a part of the log is gone that was not replicated
        Repartitioned  the topic has another number of partitions than the journal was written in
        DecodeError    an action of this journal cannot be read
    """

    def __init__(self, key: JournalKey, parts: Parts) -> None:
        self.key = key
        self._parts = parts
        # The last event up to which this object has read or appended without a gap. None before the first call.
        self._seen_seq_nr: int | None = None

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
        """Append events: all of them are seen, or none. It is in the log, and counts, when this returns.

        Args:
            events: objects of the journals' codec, or `Envelope`s of such; numbered from behind the last event, where
                an envelope does not say otherwise.
            expect: NO_STREAM, EXISTS, ANY, or the number of the last event.
            event_ids: an id for each event. The same ids with the same expectation get the answer of the first time.
            metadata: any JSON value; it stands in the header of the action, readable without the events.
            headers: of the record.
            expire_after: a time after which the journal may be purged, if no append follows: "30 days",
                milliseconds, or a `timedelta`. An append without it takes away what an earlier one said.

        Raises:
            Conflict: the journal is not as expected; nothing of the append is seen by anybody.
            ForkedJournalError: it expects nothing, and its numbers were given already.
            JournalInputError: the events cannot be written; nothing was.
            UnavailableError: the log did not answer; whether the events are in it is not known. To append the same
                ids with the same expectation again is safe.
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
        """An append that is encoded and not written. Arguments as for `append`; raises `JournalInputError`."""
        check_text(self.key.id, what="a journal id", bytes_max=NAME_BYTES_MAX)
        encoded = tuple(map(self._encoded, check_items(events, what="events")))
        event_ids = check_event_id_list(event_ids)
        if not encoded:
            raise JournalInputError("an append has one event at least", hint="leave the call out when there is nothing")
        if event_ids:
            if len(event_ids) != len(encoded):
                raise JournalInputError(f"{len(event_ids)} ids for {len(encoded)} events", hint="give one for each")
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
        """The entity, loaded to be changed: what is appended to it counts only if nobody else has changed it.

            async with journal.for_writing(Order, evolve) as order:
                if not order.state.is_paid:
                    order.append(Paid(by="card"))

        Args:
            initial: makes the state before the first event; a type does.
            evolve: makes the state behind an event.

        The newest snapshot that is of the type of the initial state spares the events before it. A block that ends with
        an exception appends nothing.

        Raises:
            Conflict: when the block ends: somebody else has appended or purged since it began.
        """
        entity, expect = await load_entity(self.key, self._parts, Fold(initial, evolve), allow_deleted=allow_deleted)
        self._seen_seq_nr = entity.seq_nr or 0
        yield entity
        if entity.events:
            entity.appended = await self.append(entity.events, expect, metadata=entity.metadata, headers=entity.headers)

    async def read(self, from_seq: int = 1, to_seq: int | None = None) -> AsyncIterator[EventRecord]:
        """The events from one number to another, both inclusive, as they are when the first one is asked for.

        Raises:
            JournalInputError: the range is none.
            JournalDeleted: they were deleted while they were being read.
            ForkedJournalError: the store has two events of one number.
        """
        wanted = check_range(from_seq, SEQ_NR_MAX if to_seq is None else to_seq)
        codec = self._parts.codec
        async for row in self._parts.reader.read(self.key, wanted):
            self._seen_seq_nr = row.seq_nr
            yield event_record_of(row, codec)

    async def read_replicated(
        self, from_seq: int = 1, to_seq: int | None = None, *, at_least: Appended | Place | None = None
    ) -> AsyncIterator[EventRecord]:
        """The events as they are in the store, which may lag behind: the log is not asked, and nothing is written.

        Args:
            from_seq: the first number.
            to_seq: the last number.
            at_least: an answer of this journal that is to be seen.

        Raises:
            NotYetReplicated: the store has not come so far yet.
            JournalInputError: the range is none.
        """
        wanted = check_range(from_seq, SEQ_NR_MAX if to_seq is None else to_seq)
        parts = self._parts
        stored = await parts.views.stored(self.key)
        if at_least is not None and stored.offset < at_least.offset:
            raise NotYetReplicated(
                f"journal {self.key}: offset {at_least.offset} of {stored.topic_partition} is not replicated yet, "
                f"{stored.offset} is",
                hint="read the journal, which asks the log too, or wait for the replicator",
            )
        if stored.head is None:
            return
        async for row in parts.store.rows(self.key, stored.head, wanted):
            if row.seq_nr <= stored.head.seq_nr:
                self._seen_seq_nr = row.seq_nr
                yield event_record_of(row, parts.codec)

    async def pointer(self) -> int | None:
        """The number of the last event, deleted or not; None: there is no journal."""
        state = (await self._parts.views.load(self.key)).state
        return None if state is None else state.seq_nr

    async def delete(self, to: int) -> Place | None:
        """Delete the events up to a number, of those there are now; None: there is no journal.

        Later events stay, and numbers go on where they were.
        """
        parts = self._parts
        to = check_seq_nr(to, what="the number to delete to")
        view = await parts.views.load(self.key)
        delete = new_delete(to, state=view.state, writer=parts.writer)
        if delete is None or view.state is None:
            return None
        expect = Expectation(exists=True, record_id=view.state.record_id)  # not of a journal that begins meanwhile
        record = await parts.log.write(self.key, await self._partition_for_write(), replace(delete, expect=expect))
        return record.place

    async def purge(self, *, expect: Expectation | int = ANY) -> Place:
        """Leave nothing of the journal; the next append begins a new one.

        Raises:
            Conflict: it is not as expected, and stays.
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

    async def mark(self, mark_id: str) -> Place:
        """Write a mark, which changes nothing; whoever reads the topic knows the place again by its id."""
        check_text(mark_id, what="a mark id")
        return (await self._parts.views.write_mark(self.key, await self._partition_for_write(), mark_id)).place

    async def snapshot(self, state: object, *, seq_nr: int | None = None, metadata: object = None) -> int:
        """Keep the state of the entity after one of its events; the answer is that event's number.

        It goes into the store, past the log. A snapshot of the same number is replaced.

        Args:
            state: an object of the journals' codec.
            seq_nr: of the last event that went into it; None: the last one there is.
            metadata: any JSON value.

        Raises:
            JournalInputError: there is no such event, or no journal.
        """
        parts = self._parts
        payload, metadata_text = check_payload(parts.codec.encode(state)), json_text_of(metadata)
        check_row_sizes((payload,), (metadata_text,), row_bytes_max=parts.row_bytes_max)
        view = await parts.views.load(self.key)
        found = view.state
        if found is None:
            raise JournalInputError(f"journal {self.key}: there is none to take a snapshot of")
        number = await self._number_of(state, view, found.seq_nr) if seq_nr is None else check_seq_nr(seq_nr)
        if number > found.seq_nr:
            raise JournalInputError(f"journal {self.key} has come to {found.seq_nr}, not {number}")
        row = SnapshotRow(
            seq_nr=number,
            record_id=found.record_id,
            place=_last_seen(view.topic_partition.partition, view.end),
            timestamp_ms=parts.clock.now_ms(),
            payload=payload,
            metadata=metadata_text,
        )
        await parts.views.topics.bind_store(self.key.topic)
        await parts.store.save_snapshot(self.key, row)
        return number

    async def latest_snapshot(self, *, to_seq: int | None = None, to_timestamp: int | None = None) -> Snapshot | None:
        """The newest snapshot of the journal as it is now; None: there is none.

        Args:
            to_seq: at most of this event.
            to_timestamp: taken at this time, in milliseconds since 1970, or before.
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
        """Drop the snapshots up to a number, of whichever life of the journal.

        Args:
            to: the last number.
            first: the first number; with the last one the same it is one snapshot.
            to_timestamp: only those taken at this time, in milliseconds since 1970, or before.

        Raises:
            JournalInputError: a number is below 1, or the first one above the last.
        """
        numbers = check_range(first, to)
        if to_timestamp is not None:
            to_timestamp = check_integer(to_timestamp, what="to_timestamp", minimum=-(2**63))
        await self._parts.store.delete_snapshots(
            self.key, from_seq_nr=numbers.first, to_seq_nr=numbers.last, to_timestamp_ms=to_timestamp
        )

    async def _partition_for_write(self) -> TopicPartition:
        await self._parts.views.topics.prepare_write(self.key.topic)
        return await self._parts.log.partition_of(self.key)

    async def _number_of(self, state: object, view: JournalView, last_seq_nr: int) -> int:
        """Return the sequence number for a snapshot whose caller did not state one."""
        folded = await folded_to(self.key, self._parts, view, state)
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


def _last_seen(partition: int, end: int) -> Place:
    return Place(partition, Offset(max(0, end - 1)))
