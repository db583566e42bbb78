"""The public value types for writing and reading events."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import timedelta

import msgspec
from msgspec import Struct

from exactlog.core.journal.commands import own_headers
from exactlog.core.journal.errors import JournalInputError, UnreadableEventError
from exactlog.core.journal.events import NO_HEADERS, EventRow
from exactlog.core.journal.expire_after_text import parse_expire_after
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.keys import JournalKey
from exactlog.core.model.errors import DecodeError
from exactlog.journal.encoding.typed_events import EventCodec, TypedEvents, check_no_nested_revision


class Envelope(Struct, frozen=True):
    """An event with extra attributes. `Journal.append` accepts it in place of a plain event.

    Attributes:
        event: the event.
        tags: labels that subscriptions can filter on.
        seq_nr: an explicit sequence number, which may leave a gap. None means the next number.
        event_id: an id that makes a retry idempotent, like `event_ids` of `Journal.append`.
    """

    event: object
    tags: frozenset[str] = frozenset()
    seq_nr: int | None = None
    event_id: str | None = None


class EventRecord(Struct, frozen=True, kw_only=True):
    """An event that was read from a journal.

    Attributes:
        seq_nr: its sequence number.
        event: the decoded event.
        tags: its tags.
        timestamp: the time of its append, in epoch milliseconds.
        partition: the partition of its append.
        offset: the offset of its append.
        origin: the writer's name, by default its host name.
        version: the version of the writer's library.
        metadata: the append's metadata, any JSON value.
        headers: the append's record headers.
        event_id: the id that the writer gave the event.
    """

    seq_nr: int
    event: object
    tags: frozenset[str] = frozenset()
    timestamp: int
    partition: int
    offset: int
    origin: str | None = None
    version: str | None = None
    metadata: object = None
    headers: Mapping[str, str] = NO_HEADERS
    event_id: str | None = None


class Snapshot(Struct, frozen=True, kw_only=True):
    """An entity's state after one of its events.

    Attributes:
        seq_nr: the last event that the state includes.
        state: the decoded state.
        timestamp: when the snapshot was taken, in epoch milliseconds.
        metadata: the snapshot's metadata, any JSON value.
        revision: the revision that it was saved with.
    """

    seq_nr: int
    state: object
    timestamp: int
    metadata: object = None
    revision: int | None = None


def event_of(
    key: JournalKey,
    row: EventRow,
    codec: EventCodec,
    *,
    is_strict: bool = False,
    wanted: tuple[type, ...] = (),
    state: object = None,
) -> object:
    """Decode the event of a row.

    Args:
        is_strict: whether to reject an event whose class seems renamed. Only callers that build state do, because
            other readers need not list the classes that they ignore.
        wanted: the only classes that the caller uses, if it filters by class.
        state: the entity's state, whose class is listed but is not an event class.

    Raises:
        UnreadableEventError: the payload does not match its class, or that class seems to have been renamed.
    """
    try:
        event = codec.decode(row.event.payload)
        if type(event) is not dict:
            check_no_nested_revision(codec, event)
        elif is_strict and (kind := resembled_class(codec, event, state, wanted)) is not None:
            raise DecodeError(
                f"it has the fields of {kind.__name__}, but a type that no listed class has",
                hint="if the class was renamed, list its old name in __former_names__; if the event has another "
                "class, add that to events=[...]; if such events are meant to be dicts, add dict to events",
            )
    except DecodeError as error:
        raise UnreadableEventError(
            f"cannot read event {row.seq_nr} of journal {key}: {error}",
            hint=error.hint
            or "change the class so that it accepts the stored event; `exactlog journal read` shows that event",
            key_id=key.id,
            seq_nr=row.seq_nr,
        ) from error
    return event


def event_record_of(
    key: JournalKey, row: EventRow, codec: EventCodec, *, is_strict: bool = False, wanted: tuple[type, ...] = ()
) -> EventRecord:
    """Decode a row into an `EventRecord`. Arguments and errors are those of `event_of`."""
    event = event_of(key, row, codec, is_strict=is_strict, wanted=wanted)
    header_data = row.metadata.header_data
    return EventRecord(
        seq_nr=row.seq_nr,
        event=event,
        tags=row.event.tags,
        timestamp=row.timestamp_ms,
        partition=row.place.partition,
        offset=row.place.offset,
        origin=row.origin,
        version=row.version,
        metadata=None if header_data is None else msgspec.json.decode(header_data),
        headers=own_headers(row.headers),
        event_id=row.event_id,
    )


def resembled_class(codec: EventCodec, event: object, state: object, wanted: tuple[type, ...] = ()) -> type | None:
    """Return the wanted event class that a `dict` event probably had before that class was renamed, or None."""
    for kind in codec.classes_shaped_like(event) if isinstance(codec, TypedEvents) else ():
        if not isinstance(state, kind) and (not wanted or issubclass(kind, wanted)):
            return kind
    return None


def readable_records(key: JournalKey, rows: Iterable[EventRow], codec: EventCodec) -> list[EventRecord]:
    """Decode the rows before the first unreadable one, for a caller that can do without the rest."""
    records = []
    with suppress(UnreadableEventError):
        for row in rows:
            records.append(event_record_of(key, row, codec))  # noqa: PERF401  keeps the records before an error
    return records


def expire_after_of(written: ExpireAfter | timedelta | str | int | None) -> ExpireAfter | None:
    """Convert a text such as "30 days", a number of milliseconds or a `timedelta` to a time to live.

    Raises:
        JournalInputError: the value is none of these, or is negative.
    """
    match written:
        case None:
            return None
        case ExpireAfter():
            duration = written
        case timedelta():
            duration = ExpireAfter(written // timedelta(microseconds=1) * 1_000)
        case _:
            try:
                duration = parse_expire_after(written)
            except DecodeError:
                raise JournalInputError(
                    f"expire_after must be a duration of at most 292 years, not {written!r:.80}",
                    hint='pass a timedelta, an int of milliseconds, or a text such as "30 days", "12 h" or "90 s"',
                ) from None
    if duration.ns < 0:
        raise JournalInputError(
            f"expire_after must not be negative, but is {written!r}", hint="omit it for a journal that never expires"
        )
    return duration
