"""Converts a column of raw values with Arrow, where the result is certainly that of `raw_cells`."""

from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.registry.raw_cells import DAYS, MICROS, TIMESTAMPS, Member, RawCells
from exactlog.pipeline.typed.text_columns import kept
from exactlog.schemas.values.value_types import INTEGER_RANGES, ListOf, Record, Scalar, ValueType

_SAME: Final = {
    ("boolean", pa.bool_()),
    ("float", pa.float32()),
    ("float", pa.float64()),
    ("double", pa.float64()),
    ("bytes", pa.binary()),
    ("uint64", pa.decimal128(20, 0)),
}
_DECIMAL_BYTES: Final = 16
_DECIMAL256_DIGITS: Final = 76


def convert_member(cells: RawCells, rows: pa.StructArray, member: Member, target: pa.DataType) -> pa.Array:
    """Return one member of the rows as a column. Raises `ValueError` if any cell needs Python."""
    if member.written is None:
        return pa.array([member.convert(None)], target).take(np.zeros(len(rows), np.int32))
    return _convert(cells, pc.struct_field(rows, [member.written.name]), member.written.type, target, member.wanted)


def _convert(
    cells: RawCells, column: pa.Array, written: ValueType, target: pa.DataType, wanted: ValueType | None
) -> pa.Array:
    match written:
        case _ if isinstance(wanted, Record) and wanted.is_union:
            raise ValueError(target)
        case Record() if pa.types.is_struct(target):
            pairs = zip(cells.members(written, list(target), wanted), target, strict=True)
            members = [convert_member(cells, column, member, field.type) for member, field in pairs]
            return pa.StructArray.from_arrays(members, fields=list(target), mask=column.is_null())
        case ListOf() if pa.types.is_list(target):
            item = wanted.item if isinstance(wanted, ListOf) else None
            items = _convert(cells, column.values, written.item, target.value_type, item)
            return pa.ListArray.from_arrays(column.offsets, items, type=target, mask=column.is_null())
        case Scalar(kind="string") if target == pa.string() and not cells.rules.format.nulls:
            return column
        case Scalar():
            return _scalars(column, written, target)
        case _:
            raise ValueError(target)


def _scalars(column: pa.Array, written: Scalar, target: pa.DataType) -> pa.Array:
    kind = written.kind
    if (kind, target) in _SAME:
        return column.cast(target)
    if kind in INTEGER_RANGES and pa.types.is_integer(target):
        return _within(column, INTEGER_RANGES[kind]).cast(target)
    if (kind, target) == ("date", pa.date32()):
        return _within(column, DAYS).cast(pa.int32()).cast(target)
    if TIMESTAMPS.get(kind) == target:
        units = column.cast(pa.timestamp({1: "ns", 1_000: "us", 1_000_000: "ms"}[written.unit], target.tz))
        return _within(units.cast(target).cast(pa.int64()), MICROS).cast(target)
    if (kind, target) == ("enum", pa.string()):
        numbers = pa.array([number for number, _ in written.symbols], column.type)
        symbols = pa.array([name for _, name in written.symbols], target).take(pc.index_in(column, numbers))
        if symbols.null_count == column.null_count:
            return symbols
    if kind == "decimal" and pa.types.is_decimal(target) and written.scale <= target.scale:
        return _decimals(column, written.scale).cast(pa.decimal256(_DECIMAL256_DIGITS, target.scale)).cast(target)
    raise ValueError(target)


def _within(column: pa.Array, allowed: range) -> pa.Array:
    if not all(bound is None or bound in allowed for bound in pc.min_max(column).as_py().values()):
        raise ValueError(allowed)
    return column


def _decimals(column: pa.Array, scale: int) -> pa.Array:
    """Turn big-endian numbers of any length up to 16 bytes into Arrow's little-endian ones."""
    filled = pa.concat_arrays([column.fill_null(b"\0")])
    _within(pc.binary_length(filled), range(1, _DECIMAL_BYTES + 1))
    offsets = np.frombuffer(filled.buffers()[1], np.int32, len(filled) + 1)
    content = np.frombuffer(filled.buffers()[2], np.uint8)
    starts, positions = offsets[:-1, None], offsets[1:, None] - 1 - np.arange(_DECIMAL_BYTES)
    signs = (content[starts] >> 7) * np.uint8(0xFF)
    digits = np.where(positions >= starts, content[np.maximum(positions, starts)], signs)
    numbers = pa.Array.from_buffers(pa.decimal128(38, scale), len(filled), [None, pa.py_buffer(digits.tobytes())])
    numbers.validate(full=True)
    return kept(numbers, column.is_valid())
