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

from collections.abc import Iterator, Sequence
from typing import TypeAlias

import msgspec

from exactlog.core.codec.compression import decompress
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.codec.zigzag import encode_varint, encode_varlong
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import Offset, TimestampMs
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader, decode_header
from exactlog.core.record.record_scan import RecordCursor, build_records

Headers: TypeAlias = Sequence[tuple[str, bytes | None]]

_NO_HEADERS = encode_varint(0)
_NO_ATTRIBUTES = b"\x00"


class Record(msgspec.Struct, frozen=True, gc=False):
    """A decoded record. ``timestamp_ms`` is in milliseconds since 1970."""

    offset: Offset
    timestamp_ms: TimestampMs
    key: bytes | None
    value: bytes | None
    headers: tuple[tuple[str, bytes | None], ...] = ()


def encode_record(
    offset_delta: int, timestamp_delta: int, key: bytes | None, value: bytes | None, headers: Headers
) -> bytes:
    """Encode one record; ``ValueError`` if a delta or a length does not fit its type."""
    body = b"".join(
        (
            _NO_ATTRIBUTES,
            encode_varlong(timestamp_delta),
            encode_varint(offset_delta),
            encode_varint(-1 if key is None else len(key)),
            key or b"",
            encode_varint(-1 if value is None else len(value)),
            value or b"",
            _encode_headers(headers) if headers else _NO_HEADERS,
        )
    )
    return encode_varint(len(body)) + body


def _encode_headers(headers: Headers) -> bytes:
    parts = [encode_varint(len(headers))]
    for name, value in headers:
        encoded_name = name.encode()
        parts += (encode_varint(len(encoded_name)), encoded_name)
        parts += (encode_varint(-1),) if value is None else (encode_varint(len(value)), value)
    return b"".join(parts)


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
    append_time_ms = header.max_timestamp if header.is_log_append_time else None
    cursor = open_records(buffer, header, position)
    yield from build_records(cursor, header.base_offset, header.base_timestamp, append_time_ms, Record)


def open_records(buffer: Buffer, header: BatchHeader, position: int = 0) -> RecordCursor:
    """Decompress the batch at ``position``, and return a cursor before its first record. Raises as `decode_records`."""
    end = position + header.size_bytes
    if end > len(buffer):
        raise DecodeError(f"the batch needs {header.size_bytes} bytes, but {len(buffer) - position} remain")
    if header.record_count < 0:
        raise DecodeError(f"the batch declares {header.record_count} records")
    stored = memoryview(buffer)[position + BATCH_OVERHEAD : end]
    # A batch that compaction has emptied has nothing to decompress.
    return RecordCursor(decompress(header.compression, stored) if stored else b"", 0, header.record_count)
