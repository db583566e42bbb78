"""Infers the shapes of the fields of JSON values.

A JSON string is STRING whatever it looks like, unless the value format says how to read it or the record declares its
type. Arrow checks whole arrays against the shapes found so far, and Python reads only the values around one that does
not fit. Arrow's own inference is not used, because it turns text into timestamps and overflows the stack on deeply
nested values.
"""

from datetime import datetime
from typing import Final

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from exactlog.pipeline.typed.cells import CODE, MISFITS, CellRules, has_nanoseconds, is_day, iso_time
from exactlog.pipeline.typed.json_objects import (
    Json,
    Number,
    by_halves,
    leaves,
    load_object,
    parse_objects,
    reject_inexact_doubles,
    reject_large_scales,
    reject_quoted_decimals,
    select_objects,
)
from exactlog.pipeline.typed.shapes import (
    ANY_DOUBLE,
    DECIMAL_DIGITS_MAX,
    Fields,
    MapOf,
    Numbers,
    Shape,
    is_column_name,
    merge,
    shape_of_number,
)
from exactlog.pipeline.typed.value_conventions import PLAIN, ValueFormat

DEPTH_MAX: Final = 16
"""Anything nested more deeply is STRING, and holds its JSON text."""

_EXACT_POWER_OF_TEN_MAX: Final = 22
_DOUBLE_DIGITS: Final = 17


def widen(
    fields: Fields, values: pa.Array, value_format: ValueFormat = PLAIN, *, declared: Fields | None = None
) -> set[str]:
    """Widen `fields` in place so that they cover the binary values that are JSON objects.

    Return some fields that all those objects have. Arrow reads a missing field as null, so one with a null is left out.

    Args:
        declared: the shapes that these values state for some of their fields.
    """
    rules, stated = CellRules(value_format), declared or {}
    found: Fields = {} if stated else fields
    maps = [name for name, shape in stated.items() if has_map(shape)]  # Their keys are data, not field names.
    filled: list[set[str]] = []  # for each range

    def check(objects: pa.Array) -> Shape:
        schema = pa.schema(_arrow_type(found))
        reject_large_scales(objects, schema)
        reject_quoted_decimals(objects, schema)
        table = parse_objects(objects, schema, unknown="error")
        columns = {name: table[name].combine_chunks() for name in schema.names}
        doubles = [leaf for column in columns.values() for leaf in leaves(column) if leaf.type == pa.float64()]
        reject_inexact_doubles(objects, doubles)
        filled.append({name for name, column in columns.items() if not column.null_count})
        return merge(found, {name: measure(column, found[name]) for name, column in columns.items()})

    for some, checked in by_halves(select_objects(values)[1], check):
        if checked is None:
            parsed = [members for members in map(load_object, some.to_pylist()) if members is not None]
            filled += [set(parsed[0]).intersection(*parsed)] if parsed else []
            for members in parsed:
                merge(found, _shape_of(members | dict.fromkeys(maps), rules, depth=0))
    if stated:
        checked_types = {name: _checked(shape, found.get(name)) for name, shape in stated.items() if name not in maps}
        merge(fields, found | stated | checked_types)
    return set.intersection(*filled) if filled else set()


def _checked(stated: Shape, found: Shape) -> Shape:
    """Note whether doubles hold the values of a declared decimal, because another source may declare it as DOUBLE.

    The members that a declared object leaves out keep their inferred shapes.
    """
    if isinstance(stated, dict):
        members = found if isinstance(found, dict) else {}
        return members | {name: _checked(shape, members.get(name)) for name, shape in stated.items()}
    if isinstance(stated, list):
        return [_checked(stated[0], found[0] if isinstance(found, list) else None)]
    if isinstance(stated, Numbers) and stated.is_decimal:
        return replace(stated, is_double=found is None or (isinstance(found, Numbers) and found.is_double))
    return stated


def measure(column: pa.Array, known: Shape = None) -> Shape:
    """Summarize the numbers in a column. Its other parts get the shape None.

    Args:
        known: the shape so far. A scale up to its scale is not measured.
    """
    types = pa.types
    if types.is_struct(column.type):
        members = known if isinstance(known, dict) else {}
        parts = zip(column.type, column.flatten(), strict=True)
        return {field.name: measure(part, members.get(field.name)) for field, part in parts}
    if types.is_map(column.type):
        return MapOf(measure(column.items))
    if types.is_list(column.type):
        return [measure(column.flatten(), known[0] if isinstance(known, list) else None)]
    if not (types.is_integer(column.type) or types.is_floating(column.type) or types.is_decimal(column.type)):
        return None
    shape: Shape = None
    samples = [bound for bound in pc.min_max(column).as_py().values() if bound is not None]
    if types.is_floating(column.type):
        if not pc.all(pc.is_finite(column), min_count=0).as_py():
            return ANY_DOUBLE
        samples += _beyond_scale(column.drop_null().to_numpy(), known.scale if isinstance(known, Numbers) else 0)
    for sample in samples:
        shape = merge(shape, shape_of_number(str(sample)))
    if types.is_decimal(column.type) and isinstance(shape, Numbers):
        return replace(shape, scale=column.type.scale, is_bigint=False, is_double=False)
    return shape


def number_in_text(text: str, rules: CellRules) -> str | None:
    """Return the number that a string spells, in the syntax of `Decimal`, or None."""
    try:
        return None if CODE.match(text) else rules.number_text(text)
    except ValueError:
        return None


def time_shape(text: str, rules: CellRules) -> str | None:
    """Return the type of the date or time that a string spells, or None."""
    found = _time_in(text.strip(), rules)
    return None if found is None else _type_of_time(found, text, rules)


def _time_in(text: str, rules: CellRules) -> datetime | None:
    found = rules.by_pattern(text) or (iso_time(text) if text[4:5] == "-" else None)
    return None if found is None or has_nanoseconds(text) else found


def _type_of_time(found: datetime, text: str, rules: CellRules) -> str:
    if is_day(found, text):
        return "date"
    return "timestamp_ntz" if found.tzinfo is None and rules.format.time_zone is None else "timestamp"


def _beyond_scale(doubles: np.ndarray, scale: int) -> list[float]:
    """Return the doubles that may have more than `scale` digits after the point."""
    with np.errstate(all="ignore"):
        doubles = doubles[_DOUBLE_DIGITS - 1 - np.floor(np.log10(np.abs(doubles)) - 1e-9) > scale]
        if scale <= _EXACT_POWER_OF_TEN_MAX:
            doubles = doubles[np.round(doubles, scale) != doubles]
    return list(np.unique(doubles).tolist())


def _shape_of(value: Json, rules: CellRules, *, depth: int) -> Shape:
    if isinstance(value, dict) and depth < DEPTH_MAX:
        return {name: _shape_of(value[name], rules, depth=depth + 1) for name in value if is_column_name(name)}
    if isinstance(value, list) and depth < DEPTH_MAX:
        element: Shape = None
        for item in value:
            element = merge(element, _shape_of(item, rules, depth=depth + 1))
        return [element]
    if isinstance(value, Number):
        return shape_of_number(value)
    if isinstance(value, str):
        return _shape_of_string(value, rules)
    return None if value is None else "boolean" if isinstance(value, bool) else "string"


def _shape_of_string(text: str, rules: CellRules) -> Shape:
    """Read a string as a number only if a comma's meaning is stated, and as a time only with a pattern."""
    stated = rules.format
    has_pattern = stated.date_format is not None or stated.timestamp_format is not None
    if text in stated.nulls:
        return None
    if not text.strip() and (stated.has_comma or has_pattern):
        return None
    if has_pattern and (found := _time_in(text.strip(), rules)):
        try:
            if not is_day(found, text):  # A date needs no instant, and 0001-01-01 has none east of Greenwich.
                rules.in_utc(found, text)  # The decoder would reject the type, and so fail every read of this record.
        except MISFITS:
            return "string"
        return _type_of_time(found, text, rules)
    number = number_in_text(text, rules) if stated.has_comma else None
    return "string" if number is None else shape_of_number(number)


def _arrow_type(shape: Shape) -> pa.DataType:
    """Return a type in which Arrow accepts only values that the shape covers, apart from the size of numbers."""
    if isinstance(shape, dict):
        return pa.struct([(name, _arrow_type(member)) for name, member in shape.items()])
    if isinstance(shape, list):
        return pa.list_(_arrow_type(shape[0]))
    if not isinstance(shape, Numbers):
        return pa.string() if shape == "string" else pa.bool_() if shape == "boolean" else pa.null()
    if shape.has_others:
        return pa.string()
    if shape.is_bigint:
        return pa.int64()
    is_decimal = not shape.is_double and shape.scale <= DECIMAL_DIGITS_MAX
    return pa.decimal256(2 * DECIMAL_DIGITS_MAX, shape.scale) if is_decimal else pa.float64()


def has_map(shape: Shape) -> bool:
    members = shape.values() if isinstance(shape, dict) else shape if isinstance(shape, list) else ()
    return isinstance(shape, MapOf) or any(map(has_map, members))
