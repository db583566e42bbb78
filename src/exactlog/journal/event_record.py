"""The public value types for writing and reading events."""

from collections.abc import Mapping
from datetime import timedelta

import msgspec
from msgspec import Struct

from exactlog.core.journal.events import NO_HEADERS, EventRow
from exactlog.core.journal.expire_after_text import parse_expire_after
from exactlog.core.journal.expiry import ExpireAfter
from exactlog.core.journal.payload import JsonPayload
from exactlog.journal.typed_events import EventCodec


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
    """

    seq_nr: int
    state: object
    timestamp: int
    metadata: object = None


def event_record_of(row: EventRow, codec: EventCodec) -> EventRecord:
    """Decode a row into an `EventRecord`. Raises `DecodeError` if the payload does not match its type."""
    header_data = row.metadata.header_data
    return EventRecord(
        seq_nr=row.seq_nr,
        event=codec.decode(row.event.payload),
        tags=row.event.tags,
        timestamp=row.timestamp_ms,
        partition=row.place.partition,
        offset=row.place.offset,
        origin=row.origin,
        version=row.version,
        metadata=None if header_data is None else msgspec.json.decode(header_data),
        headers=row.headers,
        event_id=row.event_id,
    )


def json_text_of(value: object) -> str | None:
    """Encode a value as JSON text, and None as None. Raises `JournalInputError` if JSON cannot represent it."""
    return None if value is None else JsonPayload.of(value).content


def expire_after_of(written: ExpireAfter | timedelta | str | int | None) -> ExpireAfter | None:
    """Convert a text such as "30 days", a number of milliseconds or a `timedelta` to a time to live.

    Raises:
        DecodeError: the value is none of these.
    """
    match written:
        case None | ExpireAfter():
            return written
        case timedelta():
            return ExpireAfter(written // timedelta(microseconds=1) * 1_000)
        case _:
            return parse_expire_after(written)
