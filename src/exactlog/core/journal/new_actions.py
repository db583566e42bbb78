"""Builds actions from a caller's request and the journal's known state."""

from collections.abc import Mapping, Sequence

from msgspec import Struct

from exactlog.core.journal.actions import Append, Delete, Purge
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.event_payload_format import AppendPayload, encode_payload
from exactlog.core.journal.events import NO_HEADERS, Event, RecordMetadata
from exactlog.core.journal.expectation import ANY, Expectation
from exactlog.core.journal.keys import SEQ_NR_MAX, SeqNr, SeqRange, check_seq_nr
from exactlog.core.journal.payload import Payload
from exactlog.core.journal.rows import DueJournal
from exactlog.core.journal.state import JournalState


class Writer(Struct, frozen=True):
    """The writer that actions are attributed to: usually a host name and a library version."""

    origin: str | None = None
    version: str | None = None


ANONYMOUS = Writer()


class NewEvent(Struct, frozen=True):
    """An encoded event that has not been written yet.

    Attributes:
        payload: its content, or None if it has none.
        tags: labels that subscriptions can filter on.
        seq_nr: an explicit sequence number, or None for the next one.
        event_id: the writer's id for the event, which makes a retry idempotent.
    """

    payload: Payload | None = None
    tags: frozenset[str] = frozenset()
    seq_nr: int | None = None
    event_id: str | None = None


def new_append(
    events: Sequence[NewEvent],
    *,
    last_seq_nr: int,
    expect: Expectation = ANY,
    metadata: RecordMetadata = RecordMetadata(),  # noqa: B008  frozen
    headers: Mapping[str, str] = NO_HEADERS,
    writer: Writer = ANONYMOUS,
) -> Append:
    """Build an append whose events follow `last_seq_nr`, which is 0 for a new journal.

    Raises:
        JournalInputError: there are no events, their numbers do not increase, their ids are incomplete or repeated, or
            one cannot be encoded.
    """
    if not events:
        raise JournalInputError("an append needs at least one event", hint="skip the call when there are no events")
    numbered = _numbered(events, last_seq_nr)
    payload = AppendPayload(numbered, metadata.payload_data, metadata.expire_after)
    payload_type, value = encode_payload(payload)
    return Append(
        range=SeqRange(numbered[0].seq_nr, numbered[-1].seq_nr),
        payload_type=payload_type,
        payload=value,
        origin=writer.origin,
        version=writer.version,
        header_data=metadata.header_data,
        headers=headers,
        event_ids=check_event_ids(events),
        expect=expect,
    )


def new_delete(to: int, *, state: JournalState | None, writer: Writer = ANONYMOUS) -> Delete | None:
    """Build a delete of the existing events up to `to`. Return None if the journal does not exist.

    Raises:
        JournalInputError: `to` is not a valid sequence number.
    """
    check_seq_nr(to, what="the number to delete to")
    if state is None:
        return None
    return Delete(to=min(to, state.seq_nr), origin=writer.origin, version=writer.version)


def new_purge_of_due(due: DueJournal, *, writer: Writer = ANONYMOUS, erase: bool = False) -> Purge:
    """Build the purge of an expired journal, conditional on the state in which it was found.

    If an append reaches the log first, the last sequence number differs and the purge is ignored.
    """
    expect = Expectation(exists=True, seq_nr=SeqNr(due.seq_nr), record_id=due.record_id)
    return Purge(expect=expect, origin=writer.origin, version=writer.version, erase=erase)


def _numbered(events: Sequence[NewEvent], last_seq_nr: int) -> tuple[Event, ...]:
    numbered = []
    for event in events:
        seq_nr = last_seq_nr + 1 if event.seq_nr is None else check_seq_nr(event.seq_nr)
        if seq_nr <= last_seq_nr:
            raise JournalInputError(
                f"sequence number {seq_nr} is not above the previous one, {last_seq_nr}",
                hint="omit seq_nr to number the events automatically",
            )
        if seq_nr > SEQ_NR_MAX:
            raise JournalInputError(
                f"the journal has reached the highest sequence number, {SEQ_NR_MAX}",
                hint="purge the journal, or use another id",
            )
        numbered.append(Event(SeqNr(seq_nr), event.payload, event.tags))
        last_seq_nr = seq_nr
    return tuple(numbered)


def check_event_ids(events: Sequence[NewEvent]) -> tuple[str, ...]:
    """Return the ids of the events. Raises `JournalInputError` unless all have distinct ids or none has an id."""
    ids = tuple(event.event_id for event in events if event.event_id is not None)
    if len(ids) not in {0, len(events)}:
        raise JournalInputError(
            f"{len(ids)} of {len(events)} events have an id", hint="give every event an id, or none"
        )
    if len(set(ids)) != len(ids):
        raise JournalInputError("two events of one append have the same id", hint="give each event its own id")
    return ids
