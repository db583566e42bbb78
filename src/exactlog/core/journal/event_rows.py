"""Converts an append in the log to one row per event."""

from itertools import pairwise
from uuid import UUID

from msgspec.structs import replace

from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.event_payload_format import AppendPayload, decode_payload
from exactlog.core.journal.events import EventRow, RecordMetadata
from exactlog.core.model.errors import DecodeError


def payload_of(record: ActionRecord) -> AppendPayload:
    """Decode an append's value and check it against the action header.

    Raises:
        DecodeError: the value is malformed or contradicts the header. The message names the partition and offset.
    """
    append = record.action
    assert isinstance(append, Append)
    try:
        payload = decode_payload(append.payload_type, append.payload)
        _check(append, payload)
    except DecodeError as error:
        location = f"{record.key.topic}-{record.place.partition} offset {record.offset}"
        raise DecodeError(
            f"{location}, journal {record.key.id}: {error}",
            hint="the record is not a valid journal action; `exactlog journal replicate --skip` can skip it",
        ) from None
    return payload


def rows_of(
    record: ActionRecord, payload: AppendPayload | None = None, *, record_id: UUID | None = None
) -> tuple[EventRow, ...]:
    """Return the rows of an append, except for erased events. Pass `payload` if it is already decoded.

    Raises:
        DecodeError: see `payload_of`.
    """
    append = record.action
    assert isinstance(append, Append)
    payload = payload or payload_of(record)
    template = EventRow(
        event=payload.events[0],
        timestamp_ms=record.timestamp_ms,
        place=record.place,
        origin=append.origin,
        version=append.version,
        metadata=RecordMetadata(append.header_data, payload.data, payload.expire_after),
        headers=append.headers,
        record_id=record_id,
    )
    if len(payload.events) == 1 and not append.event_ids and not append.erased_to:
        return (template,)
    event_ids = append.event_ids or (None,) * len(payload.events)
    return tuple(
        replace(template, event=event, event_id=event_id)
        for event, event_id in zip(payload.events, event_ids, strict=True)
        if event.seq_nr > append.erased_to
    )


def _check(append: Append, payload: AppendPayload) -> None:
    numbers = [event.seq_nr for event in payload.events]
    if not numbers or (numbers[0], numbers[-1]) != (append.range.first, append.range.last):
        found = f"events {numbers[0]} to {numbers[-1]}" if numbers else "none"
        raise DecodeError(
            f"the header says events {append.range.first} to {append.range.last}, but the value has {found}"
        )
    if any(later <= earlier for earlier, later in pairwise(numbers)):
        raise DecodeError(f"the sequence numbers do not increase: {numbers[:20]}")
    if append.event_ids and len(append.event_ids) != len(numbers):
        raise DecodeError(f"{len(numbers)} events have {len(append.event_ids)} ids")
