"""Builds the columns that require decoding records: key, value, headers, timestamp and offset delta.

The values and errors equal those of `core.record.record_format.decode_records`. In addition, offsets must increase
within a batch and stay inside the range in its header, because rows are counted and sliced by offset.
"""

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final, Literal, NamedTuple, assert_never

import msgspec

from exactlog.core.codec.zigzag import decode_varint
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.record.record_format import Record, records_of
from exactlog.pipeline.read.corruption import damage_at
from exactlog.pipeline.read.record_positions import RecordPositions, SlowPathNeeded, join_ends, locate_fields
from exactlog.pipeline.read.source import Slice, VisibleBatch

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt
    import pyarrow as pa

    type Int64s = npt.NDArray[np.int64]
    type Booleans = npt.NDArray[np.bool_]

RecordColumn = Literal["key", "value", "headers", "timestamp"]
RECORD_COLUMNS: Final[tuple[RecordColumn, ...]] = ("key", "value", "headers", "timestamp")

_MICROSECONDS: Final = 1_000  # Per millisecond.
_TIMESTAMP_MS_MAX: Final = (2**63 - 1) // _MICROSECONDS  # The limit of Spark's timestamps, in year 294,247.
_BASE_TIMESTAMP_MAX: Final = 2**62  # Above this, adding a delta could overflow 64 bits.
_DELTA_MAX: Final = 2**62


class GatheredBatch(NamedTuple):
    """A batch and the slice for which it was read."""

    piece: Slice
    batch: VisibleBatch


class DecodedRecords(msgspec.Struct, frozen=True):
    """The visible records of several batches, in order.

    Attributes:
        counts: the number of visible records in each batch.
        offset_delta: each record's offset, relative to the base offset of its batch.
        columns: the requested columns of `RECORD_COLUMNS`, by name.
    """

    counts: "Int64s"
    offset_delta: "Int64s"
    columns: "dict[str, pa.Array]"


def decode_gathered(gathered: Sequence[GatheredBatch], schema: "pa.Schema") -> DecodedRecords:
    """Decode the visible records into the schema's record columns. Raises `DamageError` if malformed."""
    try:
        return _decode_together(gathered, schema)
    except SlowPathNeeded:
        return _decode_one_by_one(gathered, schema)


def locate_by_headers(gathered: Sequence[GatheredBatch], no_columns: "pa.Schema") -> DecodedRecords:
    """Find the visible offsets from batch headers alone. Only a batch with offset gaps is decoded.

    Args:
        gathered: the batches. Those without gaps need no record bytes.
        no_columns: a schema without any of `RECORD_COLUMNS`.
    """
    import numpy as np  # noqa: PLC0415  optional dependency

    low, high = _seen_deltas(gathered)
    counts = np.maximum(high - low, 0)
    headers = [one.batch.header for one in gathered]
    if any(header.record_count != header.last_offset_delta + 1 for header in headers):
        found = [
            decode_gathered([one], no_columns).offset_delta
            if one.batch.header.record_count != one.batch.header.last_offset_delta + 1
            else np.arange(start, start + count)
            for one, start, count in zip(gathered, low, counts, strict=True)
        ]
        return DecodedRecords(np.array([len(deltas) for deltas in found]), np.concatenate(found), {})
    starts = np.cumsum(counts) - counts
    offset_delta = np.arange(int(counts.sum()), dtype=np.int64) + np.repeat(low - starts, counts)
    return DecodedRecords(counts, offset_delta, {})


def _seen_deltas(gathered: Sequence[GatheredBatch]) -> "tuple[Int64s, Int64s]":
    """Return each batch's visible offset deltas, as inclusive starts and exclusive ends."""
    import numpy as np  # noqa: PLC0415  optional dependency

    bounds = [
        (
            max(0, batch.start_offset - batch.header.base_offset),
            min(batch.header.last_offset_delta + 1, batch.end_offset - batch.header.base_offset),
        )
        for _, batch in gathered
    ]
    low, high = np.array(bounds, dtype=np.int64).T
    return low, high


# --- Fast path: all records as vectors --------------------------------------------------------------------------------


def _decode_together(gathered: Sequence[GatheredBatch], schema: "pa.Schema") -> DecodedRecords:
    import numpy as np  # noqa: PLC0415  optional dependency

    batches = [one.batch for one in gathered]
    contents = [batch.records for batch in batches]
    counts = np.array([batch.header.record_count for batch in batches], dtype=np.int64)
    ends = join_ends(contents, counts.tolist())
    content = contents[0] if len(contents) == 1 else b"".join(contents)
    if not len(ends):
        return _decode_one_by_one(gathered, schema)
    found = locate_fields(content, ends)
    batch_of = np.repeat(np.arange(len(batches)), counts)
    _check_deltas(found.offset_delta, batch_of, np.array([batch.header.last_offset_delta for batch in batches]))
    low, high = _seen_deltas(gathered)
    seen = (found.offset_delta >= low[batch_of]) & (found.offset_delta < high[batch_of])
    if not seen.all():
        found = RecordPositions(*(vector[seen] for vector in msgspec.structs.astuple(found)))
        batch_of = batch_of[seen]
        counts = np.bincount(batch_of, minlength=len(batches))
    columns: dict[str, pa.Array] = {}
    for name in RECORD_COLUMNS:
        index = schema.get_field_index(name)
        if index < 0:
            continue
        match name:
            case "key":
                columns[name] = _binary_array(content, found.key_start, found.key_length)
            case "value":
                columns[name] = _binary_array(content, found.value_start, found.value_length)
            case "headers":
                columns[name] = _headers_array(content, found, schema.field(index).type)
            case "timestamp":
                columns[name] = _timestamp_array(found.timestamp_delta, batches, batch_of)
            case _:
                assert_never(name)
    return DecodedRecords(counts, found.offset_delta, columns)


def _check_deltas(offset_delta: "Int64s", batch_of: "npt.NDArray[np.intp]", last: "Int64s") -> None:
    """Require that the offset deltas of each batch increase and stay between 0 and its last delta."""
    is_first = batch_of[1:] != batch_of[:-1]
    rises = (offset_delta[1:] > offset_delta[:-1]) | is_first
    if not rises.all() or (offset_delta < 0).any() or (offset_delta > last[batch_of]).any():
        raise SlowPathNeeded


def _binary_array(content: bytes, start: "Int64s", length: "Int64s") -> "pa.Array":
    """Copy ranges of a buffer with Arrow, by viewing ranges and gaps as one array and taking every other entry."""
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    count = len(start)
    is_null = length < 0
    has_null = bool(is_null.any())
    if not count or (has_null and is_null.all()):
        return pa.nulls(count, pa.binary())
    offsets = np.empty(2 * count, dtype=np.int32)
    offsets[0::2] = start
    offsets[1::2] = start + np.maximum(length, 0)
    parts = pa.Array.from_buffers(pa.binary(), 2 * count - 1, [None, pa.py_buffer(offsets), pa.py_buffer(content)])
    return parts.take(pa.array(np.arange(0, 2 * count, 2, dtype=np.int32), mask=is_null if has_null else None))


def _headers_array(content: bytes, found: RecordPositions, list_type: "pa.DataType") -> "pa.Array":
    import numpy as np  # noqa: PLC0415  optional dependency

    names: list[str] = []
    values: list[bytes | None] = []
    counts = found.header_count
    if counts.any():
        rows = np.flatnonzero(counts)
        selected = zip(counts[rows].tolist(), found.headers_start[rows].tolist(), found.end[rows].tolist(), strict=True)
        known: dict[bytes, str] = {}
        for count, at, end in selected:
            _add_headers(content, at, end, count, names=names, values=values, known=known)
    offsets = np.zeros(len(counts) + 1, dtype=np.int32)
    np.cumsum(counts, out=offsets[1:])
    return _list_array(offsets, names, values, list_type)


def _add_headers(
    content: bytes,
    at: int,
    end: int,
    count: int,
    *,
    names: list[str],
    values: list[bytes | None],
    known: dict[bytes, str],
) -> None:
    """Append one record's headers. Repeated names are decoded once, through `known`.

    Raises:
        SlowPathNeeded: the headers do not end where the record ends.
    """
    try:
        for _ in range(count):
            length = content[at]
            if length < 0x80 and not length & 1:
                length >>= 1
                at += 1
            else:
                length, at = decode_varint(content, at)
                if length < 0:
                    raise SlowPathNeeded
            encoded = content[at : at + length]
            at += length
            name = known.get(encoded)
            if name is None:
                name = known[encoded] = encoded.decode(errors="replace")
            names.append(name)
            length = content[at]
            if length < 0x80 and not length & 1:
                length >>= 1
                at += 1
            else:
                length, at = decode_varint(content, at)
                if length < 0:
                    values.append(None)
                    continue
            values.append(content[at : at + length])
            at += length
    except IndexError, DecodeError:
        raise SlowPathNeeded from None
    if at != end:
        raise SlowPathNeeded


def _list_array(
    offsets: "npt.NDArray[np.int32]", names: list[str], values: list[bytes | None], list_type: "pa.DataType"
) -> "pa.Array":
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    entry = list_type.value_type
    entries = pa.StructArray.from_arrays(
        [pa.array(names, type=pa.string()), pa.array(values, type=pa.binary())],
        fields=[entry.field(index) for index in range(entry.num_fields)],
    )
    # Spark's Kafka source calls the name `key`, and returns NULL instead of an empty list.
    is_null = pa.array(offsets[1:] == offsets[:-1]) if entry.field(0).name == "key" else None
    return pa.ListArray.from_arrays(pa.array(offsets), entries, type=list_type, mask=is_null)


def _timestamp_array(delta: "Int64s", batches: Sequence[VisibleBatch], batch_of: "npt.NDArray[np.intp]") -> "pa.Array":
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    headers = [batch.header for batch in batches]
    if any(abs(header.base_timestamp) > _BASE_TIMESTAMP_MAX for header in headers) or (abs(delta) > _DELTA_MAX).any():
        raise SlowPathNeeded
    timestamp = np.array([header.base_timestamp for header in headers], dtype=np.int64)[batch_of] + delta
    is_append_time = np.array([header.is_log_append_time for header in headers])
    if is_append_time.any():
        append_time = np.array([header.max_timestamp for header in headers], dtype=np.int64)
        timestamp = np.where(is_append_time[batch_of], append_time[batch_of], timestamp)
    is_null = (timestamp == NO_TIMESTAMP) | (timestamp > _TIMESTAMP_MS_MAX) | (timestamp < -_TIMESTAMP_MS_MAX)
    microseconds = np.where(is_null, 0, timestamp) * _MICROSECONDS
    return pa.array(microseconds, mask=is_null if is_null.any() else None).view(pa.timestamp("us", tz="UTC"))


# --- Slow path: one record at a time ----------------------------------------------------------------------------------


def _decode_one_by_one(gathered: Sequence[GatheredBatch], schema: "pa.Schema") -> DecodedRecords:
    """Decode any valid records slowly, and report exactly what is wrong with invalid ones."""
    import numpy as np  # noqa: PLC0415  optional dependency
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    records: list[Record] = []
    deltas: list[int] = []
    counts: list[int] = []
    for piece, batch in gathered:
        seen = list(_checked_records(piece, batch))
        records += seen
        deltas += [record.offset - batch.header.base_offset for record in seen]
        counts.append(len(seen))
    columns: dict[str, pa.Array] = {}
    for name in RECORD_COLUMNS:
        index = schema.get_field_index(name)
        if index < 0:
            continue
        match name:
            case "key":
                columns[name] = pa.array([record.key for record in records], type=pa.binary())
            case "value":
                columns[name] = pa.array([record.value for record in records], type=pa.binary())
            case "headers":
                offsets = np.cumsum([0, *(len(record.headers) for record in records)], dtype=np.int32)
                names = [header for record in records for header, _ in record.headers]
                values = [value for record in records for _, value in record.headers]
                columns[name] = _list_array(offsets, names, values, schema.field(index).type)
            case "timestamp":
                microseconds = [microseconds_of(record.timestamp_ms) for record in records]
                columns[name] = pa.array(microseconds, type=pa.int64()).view(pa.timestamp("us", tz="UTC"))
            case _:
                assert_never(name)
    return DecodedRecords(np.array(counts, dtype=np.int64), np.array(deltas, dtype=np.int64), columns)


def microseconds_of(timestamp_ms: int) -> int | None:
    """Convert a record's time for Spark. Return None if it has none, or if Spark's type cannot hold it."""
    if timestamp_ms == NO_TIMESTAMP or abs(timestamp_ms) > _TIMESTAMP_MS_MAX:
        return None
    return timestamp_ms * _MICROSECONDS


def _checked_records(piece: Slice, batch: VisibleBatch) -> Iterator[Record]:
    """Yield a batch's visible records. Raise `DamageError` if the batch is malformed."""
    stored = batch.header
    last = stored.base_offset - 1
    try:
        for record in records_of(stored, batch.records):
            if not last < record.offset < stored.next_offset:
                raise DecodeError(
                    f"a record has offset {record.offset}, after {last} and in a batch of offsets "
                    f"{stored.base_offset} to {stored.last_offset}"
                )
            last = record.offset
            if batch.start_offset <= record.offset < batch.end_offset:
                yield record
    except DecodeError as error:
        raise damage_at(piece, last + 1, error) from error
