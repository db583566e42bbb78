"""The format of a region snapshot, which is one record of the meta topic. It extends HoraeDB's format.

    key, 10 bytes, big-endian
    offset  size  type    field
    0       1     uint8   namespace   0: meta
    1       1     uint8   version     0
    2       8     uint64  region

    value
    0       1     uint8   version     0
    1       ...   protobuf, all numbers as varints:
      message RegionMetaSnapshot {
        repeated TableMetaData entries = 2;
        optional int64 high_watermark = 101;            // recovery starts here; absent in HoraeDB's form
        repeated int64 skipped_offsets = 102 [packed];  // records that an operator has chosen to skip
        optional string topic_id = 103;                 // the id of the data topic that the offsets belong to
      }
      message TableMetaData {
        uint64 table_id = 1;
        uint64 next_sequence_num = 2;
        uint64 latest_marked_deleted = 3;
        int64 current_high_watermark = 4;
        oneof { int64 safe_delete_offset = 5; }         // absent if all entries are marked
        repeated uint64 runs = 101 [packed];            // sequence, offset, length of each run: deltas from the
                                                        // end of the previous run, and length minus one
        bool is_dropped = 102;
        uint64 lost_from = 103;                         // the start of an accepted loss that ends at the mark
      }

Unknown fields are ignored, as usual in protobuf. The added fields start at 101, to leave room for HoraeDB's own.
"""

import struct
from collections.abc import Iterator
from itertools import batched
from typing import Final

from msgspec import Struct

from exactlog.core.codec.varint import encode_uvarint
from exactlog.core.model.errors import DecodeError
from exactlog.core.wal.sequence_offsets import Run

META_NAMESPACE: Final = 0
KEY_VERSION: Final = 0
VALUE_VERSION: Final = 0

_KEY: Final = struct.Struct(">BBQ")
_VARINT: Final = 0
_FIXED64: Final = 1
_BYTES: Final = 2
_FIXED32: Final = 5
_VARINT_BYTES_MAX: Final = 10
_UINT64: Final = 2**64
_INT64_MAX: Final = 2**63 - 1

_ENTRIES: Final = 2
_HIGH_WATERMARK: Final = 101
_SKIPPED_OFFSETS: Final = 102
_TOPIC_ID: Final = 103
_RUNS: Final = 101
_IS_DROPPED: Final = 102
_LOST_FROM: Final = 103


class TableSnapshot(Struct, frozen=True):
    """A table's saved state. In HoraeDB's form `runs` is None, and only `safe_delete_offset` is known."""

    table: int
    next_seq_num: int
    latest_mark_deleted: int
    current_high_watermark: int
    safe_delete_offset: int | None
    runs: tuple[Run, ...] | None = None
    is_dropped: bool = False
    lost_from: int = 0


class RegionSnapshot(Struct, frozen=True):
    """A region's saved state, with tables sorted by id. In HoraeDB's form `high_watermark` is None."""

    tables: tuple[TableSnapshot, ...]
    high_watermark: int | None = None
    skipped_offsets: tuple[int, ...] = ()
    topic_id: str | None = None


def encode_meta_key(region: int) -> bytes:
    """Encode the key that all snapshots of a region share."""
    return _KEY.pack(META_NAMESPACE, KEY_VERSION, region)


def decode_meta_key(data: bytes) -> int:
    """Return the region id of a snapshot key. Raise `DecodeError` for any other key."""
    if len(data) != _KEY.size:
        raise DecodeError(f"the snapshot key has {len(data)} bytes instead of {_KEY.size}")
    namespace, version, region = _KEY.unpack(data)
    if (namespace, version) != (META_NAMESPACE, KEY_VERSION):
        raise DecodeError(f"the snapshot key has namespace {namespace} and version {version} instead of 0 and 0")
    return int(region)


# --- writing -----------------------------------------------------------------------------------------------------


def encode_snapshot(snapshot: RegionSnapshot) -> bytes:
    """Encode a snapshot as a record value."""
    parts = [bytes([VALUE_VERSION])]
    parts += (_bytes_field(_ENTRIES, _encode_table(table)) for table in snapshot.tables)
    if snapshot.high_watermark is not None:
        parts.append(_key(_HIGH_WATERMARK, _VARINT) + _varint(snapshot.high_watermark))
    if snapshot.skipped_offsets:
        parts.append(_bytes_field(_SKIPPED_OFFSETS, b"".join(map(_varint, snapshot.skipped_offsets))))
    if snapshot.topic_id is not None:
        parts.append(_bytes_field(_TOPIC_ID, snapshot.topic_id.encode()))
    return b"".join(parts)


def _encode_table(table: TableSnapshot) -> bytes:
    numbers = (table.table, table.next_seq_num, table.latest_mark_deleted, table.current_high_watermark)
    parts = [_key(field, _VARINT) + _varint(value) for field, value in enumerate(numbers, start=1) if value]
    if table.safe_delete_offset is not None:
        parts.append(_key(5, _VARINT) + _varint(table.safe_delete_offset))
    if table.runs is not None:
        parts.append(_bytes_field(_RUNS, b"".join(map(_varint, _steps(table.runs)))))
    if table.is_dropped:
        parts.append(_key(_IS_DROPPED, _VARINT) + _varint(1))
    if table.lost_from:
        parts.append(_key(_LOST_FROM, _VARINT) + _varint(table.lost_from))
    return b"".join(parts)


def _steps(runs: tuple[Run, ...]) -> Iterator[int]:
    """Yield each run as deltas from the end of the previous run, so that most varints take one byte."""
    last_sequence = last_offset = 0
    for sequence, offset, length in runs:
        yield from (sequence - last_sequence, offset - last_offset, length - 1)
        last_sequence, last_offset = sequence + length - 1, offset + length - 1


def _key(field: int, wire_type: int) -> bytes:
    return _varint(field << 3 | wire_type)


def _bytes_field(field: int, content: bytes) -> bytes:
    return _key(field, _BYTES) + _varint(len(content)) + content


def _varint(value: int) -> bytes:
    return encode_uvarint(value % _UINT64)  # a negative int64 takes ten bytes


# --- reading -----------------------------------------------------------------------------------------------------


def decode_snapshot(data: bytes) -> RegionSnapshot:
    """Decode a snapshot in either form. Raise `DecodeError` if it is malformed or has an unknown version."""
    if not data:
        raise DecodeError("the snapshot is empty, so it has no version byte")
    if data[0] != VALUE_VERSION:
        raise DecodeError(f"the snapshot has version {data[0]}; only {VALUE_VERSION} is supported")
    tables: list[TableSnapshot] = []
    high_watermark: int | None = None
    skipped: tuple[int, ...] = ()
    topic_id: str | None = None
    for field, value in _fields(data[1:]):
        match field, value:
            case (2, bytes()):
                tables.append(_decode_table(value))
            case (101, int()):
                high_watermark = _signed(value)
            case (102, bytes()):
                skipped = tuple(map(_signed, _varints(value)))
            case (103, bytes()):
                topic_id = value.decode(errors="replace")
            case _:
                pass  # a field from a later version
    if len({table.table for table in tables}) != len(tables):
        raise DecodeError("the snapshot lists a table twice")
    return RegionSnapshot(tuple(sorted(tables, key=lambda table: table.table)), high_watermark, skipped, topic_id)


def _decode_table(data: bytes) -> TableSnapshot:
    numbers: dict[int, int] = {}
    runs: tuple[Run, ...] | None = None
    for field, value in _fields(data):
        if isinstance(value, int):
            numbers[field] = value
        elif field == _RUNS:
            runs = _decode_runs(value)
    safe = numbers.get(5)
    return TableSnapshot(
        table=numbers.get(1, 0),
        next_seq_num=numbers.get(2, 0),
        latest_mark_deleted=numbers.get(3, 0),
        current_high_watermark=_signed(numbers.get(4, 0)),
        safe_delete_offset=None if safe is None else _signed(safe),
        runs=runs,
        is_dropped=bool(numbers.get(_IS_DROPPED)),
        lost_from=numbers.get(_LOST_FROM, 0),
    )


def _decode_runs(data: bytes) -> tuple[Run, ...]:
    steps = list(_varints(data))
    if len(steps) % 3:
        raise DecodeError(f"the runs field has {len(steps)} numbers, but each run needs three")
    runs: list[Run] = []
    last_sequence = last_offset = 0
    for sequence_step, offset_step, further in batched(steps, 3, strict=True):
        run = Run(last_sequence + sequence_step, last_offset + offset_step, further + 1)
        last_sequence, last_offset = run.sequence + run.length - 1, run.offset + run.length - 1
        if last_sequence >= _UINT64 or last_offset > _INT64_MAX or not sequence_step:
            raise DecodeError(f"invalid run of length {run.length} from sequence {run.sequence} at offset {run.offset}")
        runs.append(run)
    return tuple(runs)


def _signed(value: int) -> int:
    return value - _UINT64 if value > _INT64_MAX else value


def _fields(data: bytes) -> Iterator[tuple[int, int | bytes]]:
    """Yield the fields of a protobuf message in order. Fixed-size fields are returned as bytes."""
    position = 0
    while position < len(data):
        key, position = _read_varint(data, position)
        field, wire_type = key >> 3, key & 7
        if not field:
            raise DecodeError("a protobuf field has number 0")
        if wire_type == _VARINT:
            number, position = _read_varint(data, position)
            yield field, number
            continue
        if wire_type == _BYTES:
            size, position = _read_varint(data, position)
        elif wire_type in (_FIXED64, _FIXED32):
            size = 8 if wire_type == _FIXED64 else 4
        else:
            raise DecodeError(f"field {field} has the unsupported wire type {wire_type}")
        if position + size > len(data):
            raise DecodeError(f"field {field} has {size} bytes, but only {len(data) - position} remain")
        yield field, data[position : position + size]
        position += size


def _varints(data: bytes) -> Iterator[int]:
    position = 0
    while position < len(data):
        value, position = _read_varint(data, position)
        yield value


def _read_varint(data: bytes, position: int) -> tuple[int, int]:
    value = 0
    for index in range(_VARINT_BYTES_MAX):
        if position + index >= len(data):
            raise DecodeError("a varint is truncated")
        byte = data[position + index]
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value % _UINT64, position + index + 1
    raise DecodeError(f"a varint is longer than {_VARINT_BYTES_MAX} bytes")
