"""Derives the columns of a topic from the schemas that its keys or values were written with.

The columns are a `Record` without cycles. Its fields keep their numbers, aliases and defaults, by which the decoder
finds each column in a writer's schema.
"""

from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import count
from typing import Final

import pyarrow as pa

from exactlog.pipeline.typed.shapes import DECIMAL_DIGITS_MAX
from exactlog.pipeline.typed.value_schema import ValueSchemaError
from exactlog.schemas.values.value_types import (
    JSON,
    NUMBERS,
    Field,
    ListOf,
    MapOf,
    Record,
    Scalar,
    ValueType,
    branch_name,
)

WRAPPER: Final = frozenset({"<not a record>"})
"""The names of the record that holds a value of any other type, in its one field `value`."""
COLUMNS_MAX: Final = 10_000

_ARROW: Final = {
    "boolean": pa.bool_(),
    "int": pa.int32(),
    "long": pa.int64(),
    "uint64": pa.decimal128(20, 0),
    "float": pa.float32(),
    "double": pa.float64(),
    "bytes": pa.binary(),
    "date": pa.date32(),
    "timestamp": pa.timestamp("us", "UTC"),
    "local_timestamp": pa.timestamp("us"),
}
_DIGITS: Final = {"int": 10, "long": 19, "uint64": 20}
_DDL_HINT: Final = "Give the columns as DDL, together with the URL of the registry."


def row_type(written: ValueType, *, unwraps: bool) -> Record | None:
    """Return the record whose fields are the columns. None if a change event is expected and this is not one."""
    if not unwraps:
        return written if isinstance(written, Record) else Record(WRAPPER, [Field("value", written)])
    types = {field.name: field.type for field in written.fields} if isinstance(written, Record) else {}
    return row if "op" in types and isinstance(row := types.get("after"), Record) else None


def merged(rows: Iterable[Record]) -> Record | None:
    """Return the fields of the first record, and then those that only later ones have. Numbers widen to hold all."""
    columns: ValueType | None = None
    for row in rows:
        counter = count()
        cut = Record(row.names, [replace(field, type=_cut(field.type, counter)) for field in row.fields])
        columns = cut if columns is None else _merge(columns, cut)
    assert columns is None or isinstance(columns, Record)
    return columns


def missing_fields(columns: Record, row: Record) -> list[str]:
    """Name the fields of a writer's record that the columns lack."""
    known = set(_paths(columns))
    return [path for path in _paths(merged([columns, row]) or columns) if path not in known]


def arrow_type(value_type: ValueType) -> pa.DataType:
    """Return the type of a result of `merged`, or of a part of it. Raises `ValueSchemaError`."""
    match value_type:
        case Record():
            spellings: dict[str, str] = {}
            for field in value_type.fields:
                if (other := spellings.setdefault(field.name.lower(), field.name)) != field.name:
                    raise ValueSchemaError(
                        f"the fields {other} and {field.name} differ only in case, which Spark ignores",
                        hint=f"{_DDL_HINT} To keep both, read the topic once with {other} and once with {field.name}.",
                    )
            return pa.struct([(field.name, arrow_type(field.type)) for field in value_type.fields])
        case ListOf():
            return pa.list_(arrow_type(value_type.item))
        case MapOf():
            return pa.map_(pa.string(), arrow_type(value_type.item))
        case Scalar(kind="decimal") if value_type.precision <= DECIMAL_DIGITS_MAX:
            return pa.decimal128(value_type.precision, value_type.scale)
        case _:
            return _ARROW.get(value_type.kind, pa.string())


def key_type(columns: Record) -> pa.DataType:
    """Return the type of the one column that holds a key: a struct, unless the key is not a record."""
    return arrow_type(columns.fields[0].type if columns.names == WRAPPER else columns)


def as_union(value_type: ValueType) -> Record:
    """Return a union as it is, and any other type as a union with one branch."""
    if isinstance(value_type, Record) and value_type.is_union:
        return value_type
    return Record(fields=[Field(branch_name(value_type), value_type)], is_union=True)


def _cut(value_type: ValueType, counter: Iterator[int]) -> ValueType:
    """Replace the recursive and the empty records by JSON text."""
    if next(counter) >= COLUMNS_MAX:
        raise ValueSchemaError(f"a schema has more than {COLUMNS_MAX} fields in all", hint=_DDL_HINT)
    match value_type:
        case Record() if value_type.is_recursive or not value_type.fields:
            return JSON
        case Record():
            return replace(value_type, fields=[replace(f, type=_cut(f.type, counter)) for f in value_type.fields])
        case ListOf() | MapOf():
            return replace(value_type, item=_cut(value_type.item, counter))
        case _:
            return value_type


def _merge(newer: ValueType, older: ValueType) -> ValueType:
    """Merge two types. If they are of different kinds, the newer one stays, and older values may be corrupt."""
    if any(isinstance(each, Record) and each.is_union for each in (newer, older)):
        newer, older = as_union(newer), as_union(older)
    match newer, older:
        case Record() as new, Record() as old:
            return _merge_records(new, old)
        case ListOf(item), ListOf(other):
            return ListOf(_merge(item, other))
        case MapOf(item), MapOf(other):
            return MapOf(_merge(item, other))
        case Scalar() as first, Scalar() as second if {first.kind, second.kind} <= NUMBERS:
            return _wider(first, second)
        case _:
            return newer


def _merge_records(newer: Record, older: Record) -> Record:
    matches = {field.name: older.match(field) for field in newer.fields}
    fields = [replace(f, type=_merge(f.type, old.type)) if (old := matches[f.name]) else f for f in newer.fields]
    matched = {old.name for old in matches.values() if old is not None}
    added = (old for old in older.fields if old.name not in matched)
    fields += (replace(old, name=f"{old.name}_{old.number}") if old.name in matches else old for old in added)
    return replace(newer, names=newer.names | older.names, fields=fields)


def _wider(newer: Scalar, older: Scalar) -> Scalar:
    kinds = {newer.kind, older.kind}
    if not kinds.isdisjoint({"float", "double"}):
        return newer if "decimal" in kinds or kinds == {"float"} else Scalar("double")
    if "decimal" not in kinds:
        return max(newer, older, key=lambda each: _DIGITS[each.kind])
    scale = max(newer.scale, older.scale)
    digits = max(_DIGITS.get(each.kind, each.precision - each.scale) for each in (newer, older))
    limit = max(DECIMAL_DIGITS_MAX, newer.precision, older.precision)
    return Scalar("decimal", precision=min(digits + scale, limit), scale=scale)


def _paths(value_type: ValueType, prefix: str = "") -> Iterator[str]:
    if isinstance(value_type, ListOf | MapOf):
        yield from _paths(value_type.item, prefix)
    elif isinstance(value_type, Record):
        for field in value_type.fields:
            yield prefix + field.name
            yield from _paths(field.type, f"{prefix}{field.name}.")
