"""Rewrites a stored batch with only the records that survive compaction (KIP-98, KIP-534).

The base offset, last offset delta, base sequence, producer and leader epoch are preserved, so that offsets and
sequences do not change. Retained records are copied verbatim. If the batch gets a delete horizon, its base timestamp
becomes the time after which tombstones and markers may be deleted, and the timestamp deltas are rebased on it.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final, NamedTuple

from msgspec import Struct

from exactlog.core.codec.compression import Compression, compress
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.codec.zigzag import encode_varint, encode_varlong
from exactlog.core.model.ids import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
    Offset,
    TimestampMs,
)
from exactlog.core.record.batch_format import (
    BATCH_OVERHEAD,
    CONTROL_BIT,
    CRC,
    CRC_POSITION,
    DELETE_HORIZON_BIT,
    HEADER,
    LENGTH_OVERHEAD,
    LOG_APPEND_TIME_BIT,
    MAGIC,
    TRANSACTIONAL_BIT,
    BatchHeader,
    checksum,
)
from exactlog.core.record.record_format import open_records

_COMPRESSION_BITS: Final = 0x07
_ATTRIBUTES_SIZE: Final = 1
RECORDS_PER_PAUSE: Final = 128


class RecordSpan(Struct, frozen=True, gc=False):
    """The location of a record in its decompressed batch, and the fields that compaction needs.

    Attributes:
        timestamp_delta: the delta as stored.
        is_tombstone: whether the value is null.
        start: the position of the length prefix.
        body: the position of the attributes, which follow the length prefix.
        timestamp_end: the position after the timestamp delta.
        end: the position after the record.
    """

    offset: Offset
    timestamp_delta: int
    key: bytes | None
    is_tombstone: bool
    start: int
    body: int
    timestamp_end: int
    end: int


class StoredRecords(NamedTuple):
    """The decompressed records of one batch, with their locations."""

    content: bytes
    spans: Sequence[RecordSpan]


def index_records(batch: Buffer, header: BatchHeader, *, pause: Callable[[], None] = lambda: None) -> StoredRecords:
    """Decompress a complete batch and locate its records, without checking the CRC.

    Args:
        pause: called every few records, so that a background thread can yield within a large batch.

    Raises:
        DecodeError: the records are malformed, or do not match the header's record count.
    """
    cursor = open_records(batch, header)
    spans: list[RecordSpan] = []
    while cursor.advance():
        if not len(spans) % RECORDS_PER_PAUSE:
            pause()
        spans.append(
            RecordSpan(
                Offset(header.base_offset + cursor.offset_delta),
                cursor.timestamp_delta,
                cursor.key(),
                cursor.value_length < 0,
                cursor.start,
                cursor.body,
                cursor.timestamp_end,
                cursor.position,
            )
        )
    return StoredRecords(cursor.content, spans)


def keep_records(
    header: BatchHeader,
    content: bytes,
    spans: Sequence[RecordSpan],
    *,
    delete_horizon_ms: int | None,
    iterate: Callable[[Sequence[RecordSpan]], Iterable[RecordSpan]] = iter,
) -> bytes:
    """Build a copy of the batch that contains only the given records.

    Args:
        header: the original header.
        content: the decompressed records.
        spans: one or more records to keep, in order.
        delete_horizon_ms: the delete horizon to set, or None to leave the batch's horizon unchanged.
        iterate: iterates over the spans. It lets the caller pause within a large batch.
    """
    attributes, base_timestamp = header.attributes, header.base_timestamp
    if delete_horizon_ms is None:
        records = b"".join([content[span.start : span.end] for span in iterate(spans)])
    else:
        shift = header.base_timestamp - delete_horizon_ms
        try:
            records = b"".join([_shift_time(content, span, shift) for span in iterate(spans)])
        except ValueError:  # a timestamp is too far from the horizon for an int64 delta, so set no horizon
            return keep_records(header, content, spans, delete_horizon_ms=None)
        attributes, base_timestamp = attributes | DELETE_HORIZON_BIT, TimestampMs(delete_horizon_ms)
    max_timestamp = header.max_timestamp
    if len(spans) < header.record_count and not header.is_log_append_time:
        max_timestamp = TimestampMs(header.base_timestamp + max(span.timestamp_delta for span in iterate(spans)))
    stored = compress(header.compression, records)
    return _pack(
        header,
        stored,
        attributes=attributes,
        base_timestamp=base_timestamp,
        max_timestamp=max_timestamp,
        record_count=len(spans),
    )


def empty_batch(header: BatchHeader) -> bytes:
    """Build a copy of the batch without records. It preserves the offset range and the producer state."""
    kept = header.attributes & (LOG_APPEND_TIME_BIT | TRANSACTIONAL_BIT | CONTROL_BIT)
    return _pack(
        header,
        b"",
        attributes=kept,
        base_timestamp=NO_TIMESTAMP,
        max_timestamp=header.max_timestamp,
        record_count=0,
    )


def filler_batch(header: BatchHeader) -> bytes:
    """Build an empty batch without a producer over the same offsets, to preserve a segment's end offset.

    It keeps the maximum timestamp, from which retention derives the segment's age.
    """
    return _pack(
        header,
        b"",
        attributes=0,
        base_timestamp=NO_TIMESTAMP,
        max_timestamp=header.max_timestamp,
        record_count=0,
        has_producer=False,
    )


def is_filler(header: BatchHeader) -> bool:
    """Return whether the batch has the form that `filler_batch` builds."""
    return header.record_count == 0 and not header.has_producer_id


def _shift_time(content: bytes, span: RecordSpan, shift: int) -> bytes:
    """Re-encode a record with `shift` added to its timestamp delta."""
    body = (
        content[span.body : span.body + _ATTRIBUTES_SIZE]
        + encode_varlong(span.timestamp_delta + shift)
        + content[span.timestamp_end : span.end]
    )
    return encode_varint(len(body)) + body


def _pack(
    header: BatchHeader,
    stored: bytes,
    *,
    attributes: int,
    base_timestamp: int,
    max_timestamp: int,
    record_count: int,
    has_producer: bool = True,
) -> bytes:
    size_bytes = BATCH_OVERHEAD + len(stored)
    if not stored:
        attributes = attributes & ~_COMPRESSION_BITS | Compression.NONE
    head = HEADER.pack(
        header.base_offset,
        size_bytes - LENGTH_OVERHEAD,
        header.leader_epoch,
        MAGIC,
        0,  # the CRC is filled in below
        attributes,
        header.last_offset_delta,
        base_timestamp,
        max_timestamp,
        header.producer_id if has_producer else NO_PRODUCER_ID,
        header.producer_epoch if has_producer else NO_PRODUCER_EPOCH,
        header.base_sequence if has_producer else NO_SEQUENCE,
        record_count,
    )
    batch = bytearray(head + stored)
    CRC.pack_into(batch, CRC_POSITION, checksum(batch, 0, size_bytes))
    return bytes(batch)
