"""Rewrites a stored batch with only the records that survive compaction (KIP-98, KIP-534).

The base offset, last offset delta, base sequence, producer and leader epoch are preserved, so that offsets and
sequences do not change. Retained records are copied verbatim. If the batch gets a delete horizon, its base timestamp
becomes the time after which tombstones and markers may be deleted, and the timestamp deltas are rebased on it.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from exactlog.core.codec.compression import Compression, compress
from exactlog.core.model.ids import (
    NO_PRODUCER_EPOCH,
    NO_PRODUCER_ID,
    NO_SEQUENCE,
    NO_TIMESTAMP,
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
from exactlog.core.record.key_scan import shift_timestamps
from exactlog.core.record.record_scan import RecordCursor

_COMPRESSION_BITS: Final = 0x07


class KeptRecords(Struct, frozen=True):
    """One or more records of a batch.

    Attributes:
        content: the records, decompressed.
        largest_delta: their largest timestamp delta. It is ignored if they are the whole batch.
    """

    content: bytes
    count: int
    largest_delta: int = 0


def keep_records(
    header: BatchHeader, kept: KeptRecords, *, delete_horizon_ms: int | None, pause: Callable[[], None] = lambda: None
) -> bytes:
    """Build a copy of the batch that contains only the given records.

    Args:
        header: the original header.
        delete_horizon_ms: the delete horizon to set, or None to leave the batch's horizon unchanged.
        pause: called every few records, so that a background thread can yield within a large batch.
    """
    attributes, base_timestamp, records = header.attributes, header.base_timestamp, kept.content
    if delete_horizon_ms is not None:
        cursor, parts = RecordCursor(records, 0, kept.count), list[bytes]()
        try:
            while not shift_timestamps(cursor, header.base_timestamp - delete_horizon_ms, parts):
                pause()
        except ValueError:  # a timestamp is too far from the horizon for an int64 delta, so set no horizon
            return keep_records(header, kept, delete_horizon_ms=None)
        records = b"".join(parts)
        attributes, base_timestamp = attributes | DELETE_HORIZON_BIT, TimestampMs(delete_horizon_ms)
    max_timestamp = header.max_timestamp
    if kept.count < header.record_count and not header.is_log_append_time:
        max_timestamp = TimestampMs(header.base_timestamp + kept.largest_delta)
    return _pack(
        header,
        compress(header.compression, records),
        attributes=attributes,
        base_timestamp=base_timestamp,
        max_timestamp=max_timestamp,
        record_count=kept.count,
    )


def sliced_batch(header: BatchHeader, kept: KeptRecords, *, last_offset_delta: int) -> bytes:
    """Build an uncompressed copy that may end at an earlier offset. Producer state cannot be rebuilt from it."""
    return _pack(
        header,
        kept.content,
        attributes=header.attributes & ~_COMPRESSION_BITS,
        base_timestamp=header.base_timestamp,
        max_timestamp=header.max_timestamp,
        record_count=kept.count,
        last_offset_delta=last_offset_delta,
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


def _pack(
    header: BatchHeader,
    stored: bytes,
    *,
    attributes: int,
    base_timestamp: int,
    max_timestamp: int,
    record_count: int,
    has_producer: bool = True,
    last_offset_delta: int | None = None,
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
        header.last_offset_delta if last_offset_delta is None else last_offset_delta,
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
