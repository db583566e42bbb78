"""Moves encoded appends to higher sequence numbers, for a broker that appends them after another writer's events."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from exactlog.core.journal.actions import Append
from exactlog.core.journal.event_journal_format import ACTION_HEADER, decode_action_header, encode_action_header
from exactlog.core.journal.event_payload_format import decode_payload, encode_payload
from exactlog.core.journal.keys import SeqRange, check_seq_nr
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record


def renumbered(records: Iterable[Record], shifts: Mapping[bytes, int]) -> list[NewRecord]:
    """Return the records, with every number in the appends of each key raised by that key's shift.

    Raises:
        DecodeError: a record with one of the keys is not an append.
        JournalInputError: a number would be too high.
    """
    return [
        _shifted(record, shifts[record.key])
        if record.key is not None and record.key in shifts
        else NewRecord(record.value, record.key, record.headers, record.timestamp_ms)
        for record in records
    ]


def append_in(record: Record) -> Append:
    """Decode the append in a record. Raises `DecodeError` if it holds none."""
    header = next((value for name, value in record.headers if name == ACTION_HEADER), None)
    action = None if header is None else decode_action_header(header, payload=record.value)
    if not isinstance(action, Append):
        raise DecodeError("the record is not an append to an event journal")
    return action


def _shifted(record: Record, shift: int) -> NewRecord:
    append = append_in(record)
    payload = decode_payload(append.payload_type, append.payload)
    events = tuple(replace(event, seq_nr=check_seq_nr(event.seq_nr + shift)) for event in payload.events)
    payload_type, value = encode_payload(replace(payload, events=events))
    expect = append.expect
    header = encode_action_header(
        replace(
            append,
            range=SeqRange(check_seq_nr(append.range.first + shift), check_seq_nr(append.range.last + shift)),
            payload_type=payload_type,
            expect=expect if expect.seq_nr is None else replace(expect, seq_nr=check_seq_nr(expect.seq_nr + shift)),
        )
    )
    headers = tuple((name, header if name == ACTION_HEADER else content) for name, content in record.headers)
    return NewRecord(value, record.key, headers, record.timestamp_ms)
