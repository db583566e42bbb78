"""One record inside a batch (magic 2, KIP-98), and the records of a whole batch.

    type      field
    varint    length             of the rest of the record, in bytes
    int8      attributes         none defined: written as 0, ignored on read
    varlong   timestamp_delta    timestamp - base_timestamp of the batch
    varint    offset_delta       offset - base_offset of the batch
    varint    key_length         -1: null
    bytes     key
    varint    value_length       -1: null
    bytes     value
    varint    header_count
              then for each header:
    varint    name_length        0 or more
    bytes     name               UTF-8
    varint    header_value_length  -1: null
    bytes     header_value

As in Kafka, any negative length is read as null, and invalid UTF-8 in a header name is read as U+FFFD.
"""

from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from exactlog.core.codec.compression import Compression, decompress
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import Offset, TimestampMs
from exactlog.core.model.limits import RECORDS_DECOMPRESSED_BYTES_MAX
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader, decode_header
from exactlog.core.record.record_scan import IS_COMPILED, RecordCursor, build_records

SLICE_BYTES: Final = 512 * 1024 if IS_COMPILED else 16 * 1024
"""The bytes to scan between two pauses. With the smallest possible records, this takes about 5 ms."""
QUICK_COMPRESSED_BYTES_MAX: Final = 64 * 1024
"""More input than this is decompressed in a thread. It may consist of tiny frames, which each take microseconds."""
_QUICK_DECOMPRESSED_BYTES_MAX: Final = 1024 * 1024


class Record(msgspec.Struct, frozen=True, gc=False):
    """A decoded record. ``timestamp_ms`` is in milliseconds since 1970."""

    offset: Offset
    timestamp_ms: TimestampMs
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()


type BatchDecoder[T] = Callable[[RecordCursor, int, int, int | None], Iterable[T]]
"""Decodes a batch from a cursor, the base offset, the base timestamp, and the append time if the batch has one."""


def as_records(
    cursor: RecordCursor, base_offset: int, base_timestamp: int, append_time_ms: int | None
) -> Iterator[Record]:
    """Yield a `Record` for each record. This is the usual `BatchDecoder`."""
    return build_records(cursor, base_offset, base_timestamp, append_time_ms, Record)


def decode_records(buffer: Buffer, position: int = 0, *, header: BatchHeader | None = None) -> Iterator[Record]:
    """Yield the records of the batch at ``position``, decompressing them if necessary.

    Decoding starts when the first record is requested. The CRC is not checked.

    Args:
        buffer: a buffer that contains the whole batch.
        position: the start of the batch.
        header: the batch's header, if the caller has already decoded it.

    Raises:
        DecodeError: the batch is malformed or truncated, does not match its record count, or decompresses to more
            than `RECORDS_DECOMPRESSED_BYTES_MAX`.
    """
    header = header or decode_header(buffer, position)
    yield from _records_after(open_records(buffer, header, position), header)


def records_of(header: BatchHeader, content: bytes) -> Iterator[Record]:
    """Decode the decompressed records of a batch. Raises as `decode_records`."""
    return _records_after(_first_cursor(header, content), header)


def _first_cursor(header: BatchHeader, content: bytes) -> RecordCursor:
    if header.record_count < 0:
        raise DecodeError(f"the batch declares {header.record_count} records")
    return RecordCursor(content, 0, header.record_count)


def _records_after(cursor: RecordCursor, header: BatchHeader) -> Iterator[Record]:
    return as_records(cursor, *decoder_arguments(header))


def decoder_arguments(header: BatchHeader) -> tuple[int, int, int | None]:
    """Return the arguments of a `BatchDecoder` that follow its cursor."""
    return header.base_offset, header.base_timestamp, header.max_timestamp if header.is_log_append_time else None


def open_records(buffer: Buffer, header: BatchHeader, position: int = 0) -> RecordCursor:
    """Decompress the batch at ``position``, and return a cursor before its first record. Raises as `decode_records`."""
    end = position + header.size_bytes
    if end > len(buffer):
        raise DecodeError(f"the batch needs {header.size_bytes} bytes, but {len(buffer) - position} remain")
    stored = memoryview(buffer)[position + BATCH_OVERHEAD : end]
    # A batch that compaction has emptied has nothing to decompress.
    return _first_cursor(header, decompress(header.compression, stored) if stored else b"")


def decompress_in_steps(
    codec: Compression, stored: Buffer, *, bytes_max: int = RECORDS_DECOMPRESSED_BYTES_MAX
) -> Steps[bytes]:
    """Decompress as `decompress` does, but in a thread unless the result is small."""
    if codec is Compression.NONE:
        return bytes(stored)
    if len(stored) <= QUICK_COMPRESSED_BYTES_MAX:
        with suppress(DecodeError):  # it may only be too large
            return decompress(codec, stored, bytes_max=min(bytes_max, _QUICK_DECOMPRESSED_BYTES_MAX))
    content: bytes = yield partial(decompress, codec, stored, bytes_max=bytes_max)
    return content
