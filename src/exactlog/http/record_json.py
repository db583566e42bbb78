"""Converts records between their JSON form and their stored form."""

from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from exactlog.core.model.ids import NO_SEQUENCE, NO_TIMESTAMP, TimestampMs, TopicPartition
from exactlog.core.model.sequences import add_to_sequence
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.record_format import Record as StoredRecord
from exactlog.core.text.json_depth import is_too_deep
from exactlog.http.limits import JSON_DEPTH_MAX, RECORD_BYTES_PER_READ_MAX, size_of
from exactlog.http.models import Base64, Content, Decoded, Encoded, Record, RecordInput, Stored
from exactlog.http.problems import ProblemError, invalid

_LONG_ESCAPES: Final = bytes(byte for byte in range(32) if byte not in b"\b\t\n\f\r")
"""The characters that take six bytes each in JSON."""


def new_record(record: RecordInput) -> NewRecord:
    """Convert a record of a request. It has no timestamp unless the request gave one, and typed parts stay JSON."""
    headers = record.headers.items() if isinstance(record.headers, dict) else record.headers
    return NewRecord(
        _to_bytes(record.value),
        _to_bytes(record.key),
        tuple((name, _header_bytes(value)) for name, value in headers),
        NO_TIMESTAMP if record.timestamp is None else TimestampMs(record.timestamp),
    )


def json_record(
    topic_partition: TopicPartition,
    record: StoredRecord,
    batch: BatchHeader,
    delta_version: int | None = None,
    *,
    decoded: tuple[Decoded | UnsetType, Decoded | UnsetType] = (UNSET, UNSET),
) -> Record:
    """Convert a stored record to the form that `exactlog consume -o jsonl` prints."""
    has_producer = batch.has_producer_id
    has_sequence = has_producer and batch.base_sequence != NO_SEQUENCE
    convert = _from_large_bytes if size_of(record) > RECORD_BYTES_PER_READ_MAX else _from_bytes
    return Record(
        topic=topic_partition.topic,
        partition=topic_partition.partition,
        offset=record.offset,
        timestamp=None if record.timestamp_ms == NO_TIMESTAMP else record.timestamp_ms,
        timestamp_type="LogAppendTime" if batch.is_log_append_time else "CreateTime",
        key=convert(record.key),
        value=convert(record.value),
        headers=[(name, convert(value)) for name, value in record.headers],
        transactional=batch.is_transactional,
        control=batch.is_control,
        producer_id=batch.producer_id if has_producer else None,
        producer_epoch=batch.producer_epoch if has_producer else None,
        sequence=add_to_sequence(batch.base_sequence, record.offset - batch.base_offset) if has_sequence else None,
        delta_version=delta_version,
        decoded_key=decoded[0],
        decoded_value=decoded[1],
    )


def too_deep() -> ProblemError:
    """Return the error for JSON that exceeds the depth limit."""
    return invalid(f"the JSON is nested more than {JSON_DEPTH_MAX} levels deep", "Send the value as a string.")


def _header_bytes(content: Content) -> bytes | None:
    if isinstance(content, Encoded) and len(content.typed):
        raise invalid('a header has no schema, so it cannot be "typed"')
    return _to_bytes(content)


def _to_bytes(content: Content) -> bytes | None:
    if content is None:
        return None
    if isinstance(content, str):
        return content.encode()
    if (content.base64 is not UNSET) + (len(content.json) > 0) + (len(content.typed) > 0) != 1:
        raise invalid('a key or value that is an object must have exactly one of "base64", "json" and "typed"')
    if content.base64 is not UNSET:
        return content.base64
    text = bytes(content.json) or bytes(content.typed)
    if is_too_deep(text, JSON_DEPTH_MAX):
        raise too_deep()
    return msgspec.json.format(text, indent=-1)


def _from_large_bytes(content: bytes | None) -> Stored:
    """Use base64 also if over a tenth of the bytes are control characters.

    Binary data can be valid UTF-8. A small compressed batch can hold 60 MiB of zeros, whose string would take 360 MiB.
    """
    if content and 10 * len(content.translate(None, _LONG_ESCAPES)) < 9 * len(content):
        return Base64(content)
    return _from_bytes(content)


def _from_bytes(content: bytes | None) -> Stored:
    if content is None:
        return None
    try:
        return content.decode()
    except UnicodeDecodeError:
        return Base64(content)
