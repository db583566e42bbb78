"""Infers the type of JSON values.

A JSON string is always STRING, whatever it looks like. Integers and fractions together are DOUBLE, and any other mix of
types is STRING. Arrow checks whole arrays against the type found so far, and Python reads only the values around one
that does not fit. Arrow's own inference is not used, because it turns text into timestamps and overflows the stack on
deeply nested values.
"""

from typing import Final, TypeAlias

import pyarrow as pa

from exactlog.pipeline.typed.json_objects import (
    Json,
    Number,
    by_halves,
    load_object,
    parse_objects,
    reject_large_scales,
    select_objects,
)
from exactlog.pipeline.typed.value_schema import CORRUPT, ValueSchemaError, quote

Shape: TypeAlias = "dict[str, Shape] | list[Shape] | str | None"
"""An inferred type: the fields of a struct, a list with the element's type, a scalar's DDL, or None if only NULL."""

FIELDS_MAX: Final = 10_000
"""The limit on the fields of one object. It stops objects whose keys are data from using up the memory."""
DEPTH_MAX: Final = 16
"""Anything nested more deeply is STRING, and holds its JSON text."""

_WIDE_INTEGER: Final = "decimal(38,0)"
_NUMBERS: Final = ("bigint", _WIDE_INTEGER, "double")
_ARROW_TYPES: Final = {
    None: pa.null(),
    "boolean": pa.bool_(),
    "bigint": pa.int64(),
    _WIDE_INTEGER: pa.decimal256(38, 0),
    "double": pa.float64(),
    "string": pa.string(),
}
_DIGITS_MAX: Final = 38


def widen(fields: "dict[str, Shape]", values: pa.Array) -> None:
    """Widen `fields` in place so that they cover the binary values that are JSON objects."""

    def check(objects: pa.Array) -> pa.Table:
        schema = pa.schema(_arrow_type(fields))
        reject_large_scales(objects, schema)
        return parse_objects(objects, schema, unknown="error")

    for some, table in by_halves(select_objects(values)[1], check):
        if table is None:
            for found in filter(None, map(load_object, some.to_pylist())):
                merge(fields, _shape_of(found, depth=0))


def merge(known: Shape, other: Shape) -> Shape:
    """Return a type that covers both. A struct in `known` is widened in place."""
    if isinstance(known, dict) and isinstance(other, dict):
        for name, shape in other.items():
            known[name] = merge(known.get(name), shape)
        if len(known) > FIELDS_MAX:
            raise ValueSchemaError(
                f"cannot infer the value schema: an object has more than {FIELDS_MAX:,} different fields",
                hint="Give the schema as DDL, with MAP<STRING, ...> for that object.",
            )
        return known
    if isinstance(known, list) and isinstance(other, list):
        return [merge(known[0], other[0])]
    if known is None or other is None or known == other:
        return other if known is None else known
    return max(str(known), str(other), key=_NUMBERS.index) if known in _NUMBERS and other in _NUMBERS else "string"


def fields_ddl(fields: "dict[str, Shape]", *, unknown: str | None) -> str:
    """Print the fields as Spark DDL, which is empty if there are none.

    Args:
        unknown: the type of a field that was only seen as NULL or empty. None leaves such a field out.

    Raises:
        ValueSchemaError: two names differ only in case.
    """
    types = {name: _ddl(shape, unknown) for name, shape in fields.items() if name not in {"", CORRUPT}}
    spellings: dict[str, str] = {}
    for name in types:
        if spellings.setdefault(name.lower(), name) != name:
            raise ValueSchemaError(
                f"cannot infer the value schema: the fields {spellings[name.lower()]} and {name} differ only in case",
                hint="Give the schema as DDL, with one of them.",
            )
    return ", ".join(f"{quote(name)} {text}" for name, text in types.items() if text)


def _ddl(shape: Shape, unknown: str | None) -> str | None:
    if isinstance(shape, dict):
        members = fields_ddl(shape, unknown=unknown)
        return f"struct<{members}>" if members else unknown
    if isinstance(shape, list):
        element = _ddl(shape[0], unknown)
        return element and f"array<{element}>"
    return shape or unknown


def _shape_of(value: Json, *, depth: int) -> Shape:
    if isinstance(value, dict) and depth < DEPTH_MAX:
        # A name with a lone surrogate cannot be a column's name.
        names = (name for name in value if name.encode(errors="replace").decode() == name)
        return {name: _shape_of(value[name], depth=depth + 1) for name in names}
    if isinstance(value, list) and depth < DEPTH_MAX:
        element: Shape = None
        for item in value:
            element = merge(element, _shape_of(item, depth=depth + 1))
        return [element]
    if isinstance(value, Number):
        if not value.is_integer or len(value.removeprefix("-")) > _DIGITS_MAX:
            return "double"
        return "bigint" if -(2**63) <= int(value) < 2**63 else _WIDE_INTEGER
    return None if value is None else "boolean" if isinstance(value, bool) else "string"


def _arrow_type(shape: Shape) -> pa.DataType:
    if isinstance(shape, dict):
        return pa.struct([(name, _arrow_type(member)) for name, member in shape.items()])
    return pa.list_(_arrow_type(shape[0])) if isinstance(shape, list) else _ARROW_TYPES[shape]
