"""Schema evolution of an export. The value may gain fields, a number's type may widen, and nothing else may change.

A mirror also follows other changes of type; see `mirror.column_types`.
"""

from functools import partial
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace
from pyspark.sql import types as t
from pyspark.sql.types import ArrayType, DataType, DecimalType, MapType, StructField, StructType

from exactlog.pipeline.export.columns.names import FLAT_NAMES, SOURCE_OP, SOURCE_TIME, is_flat
from exactlog.pipeline.typed.infer import measure
from exactlog.pipeline.typed.json_objects import DOUBLE_INTEGER_MAX
from exactlog.pipeline.typed.shapes import (
    DECIMAL_DIGITS_MAX,
    Fields,
    MapOf,
    Numbers,
    Shape,
    is_column_name,
    item_of,
    merge,
    shape_ddl,
)
from exactlog.pipeline.typed.spellings import FieldPath, two_spellings_error
from exactlog.pipeline.typed.value_schema import ValueSchemaError

_INTEGER_DIGITS: Final = {"tinyint": 3, "smallint": 5, "int": 10, "bigint": 19}
_NUMBERS: Final = (t.LongType, t.FloatType, t.DoubleType)
_OTHERS: Final = (t.StringType, t.BooleanType, t.BinaryType, t.DateType, t.TimestampType, t.TimestampNTZType)
_SCALARS: Final = {kind().simpleString(): kind() for kind in (*_NUMBERS, *_OTHERS)}


class DigitsLostError(ValueSchemaError):
    """A stored number does not fit the type that its column is to get.

    Attributes:
        fields: the shape of the stored numbers, under the name of their column.
    """

    fields: Fields


def value_type_of(table: StructType) -> StructType | None:
    """Return the type of a table's values, or None if they are bytes."""
    if is_flat(table.names):
        return flat_fields(table)
    found = table["value"].dataType if "value" in table.names else None
    return found if isinstance(found, StructType) else None


def flat_fields(table: StructType) -> StructType:
    return StructType([field for field in table if field.name not in FLAT_NAMES])


def differing_columns(
    stored: StructType, wanted: StructType, *, can_widen: bool = False, is_free: bool = False
) -> list[str]:
    """List the columns whose change is more than new fields and, if the target can be rewritten, wider numbers.

    `is_free` allows any new column, because the user chose the columns.
    """
    added_since = {SOURCE_OP, SOURCE_TIME} - set(stored.names)  # Tables of releases up to 0.2.0 lack these.
    may_add = is_flat(stored.names) and is_flat(wanted.names)
    return sorted(
        name
        for name in {*stored.names, *wanted.names} - added_since
        if name not in wanted.names
        or (name not in stored.names and not is_free and (not may_add or name in FLAT_NAMES))
        or (name in stored.names and not covers(wanted[name].dataType, stored[name].dataType, can_widen=can_widen))
    )


def needs_rewrite(stored: StructType, wanted: StructType) -> bool:
    """Return whether a stored number gets a wider type, so that the files must be written again."""
    return not covers(wanted, stored) and covers(wanted, stored, can_widen=True)


def covers(wide: DataType, narrow: DataType, *, can_widen: bool = False) -> bool:
    """Return whether `wide` has every field of `narrow`, with the same type or, if allowed, a wider number type."""
    if isinstance(wide, StructType) and isinstance(narrow, StructType):
        return all(
            field.name in wide.names and covers(wide[field.name].dataType, field.dataType, can_widen=can_widen)
            for field in narrow
        )
    if isinstance(wide, ArrayType) and isinstance(narrow, ArrayType):
        return covers(wide.elementType, narrow.elementType, can_widen=can_widen)
    if isinstance(wide, MapType) and isinstance(narrow, MapType):
        return wide.keyType == narrow.keyType and covers(wide.valueType, narrow.valueType, can_widen=can_widen)
    return wide == narrow or (can_widen and _is_wider(wide, narrow))


def in_stored_order(wanted: StructType, stored: StructType) -> StructType:
    """Put the fields that are already stored first, in their stored order, at any depth."""
    kept = [
        StructField(old.name, _in_stored_order(wanted[old.name].dataType, old.dataType), metadata=old.metadata)
        for old in stored
        if old.name in wanted.names
    ]
    return StructType([*kept, *(field for field in wanted if field.name not in stored.names)])


def _in_stored_order(wanted: DataType, stored: DataType) -> DataType:
    if isinstance(wanted, StructType) and isinstance(stored, StructType):
        return in_stored_order(wanted, stored)
    if isinstance(wanted, ArrayType) and isinstance(stored, ArrayType):
        return ArrayType(_in_stored_order(wanted.elementType, stored.elementType))
    if isinstance(wanted, MapType) and isinstance(stored, MapType):
        return MapType(wanted.keyType, _in_stored_order(wanted.valueType, stored.valueType))
    return wanted


def evolved(stored: StructType | None, fields: Fields, *, can_widen: bool, path: FieldPath = ()) -> StructType | None:
    """Return the stored type with the inferred fields added, or None if there is no field yet.

    A field that has only been NULL or empty is not added. A stored field keeps its type unless it is a number that must
    widen. Values of another kind are then corrupt, so that one bad value cannot turn a column into text.

    Raises:
        ValueSchemaError: two names differ only in case.
    """
    members = {field.name: field for field in stored or ()}
    spellings = {name.lower(): name for name in members}
    for name, shape in fields.items():
        old = members.get(name)
        data_type = (
            _evolved(None if old is None else old.dataType, shape, (*path, name), can_widen=can_widen)
            if is_column_name(name)
            else None
        )
        if data_type is None:
            continue
        if spellings.setdefault(name.lower(), name) != name:
            raise two_spellings_error((*path, spellings[name.lower()]), name)
        members[name] = StructField(name, data_type, metadata=None if old is None else old.metadata)
    return StructType(list(members.values())) if members else None


def extended(stored: DataType | None, wanted: DataType, *, can_widen: bool) -> DataType:
    """Return the stored type with the fields that only `wanted` has. A stored type changes only to a wider number.

    Raises:
        ValueSchemaError: two names differ only in case.
    """
    if isinstance(stored, StructType) and isinstance(wanted, StructType):
        members = {field.name.lower(): field for field in stored}
        for field in wanted:
            old = members.setdefault(field.name.lower(), field)
            if old.name != field.name:
                raise ValueSchemaError(
                    f"the new field {field.name} differs from the field {old.name} only in case",
                    hint=f"Name it {old.name} in the DDL or the transform. If records have both spellings, also export "
                    f"them into a second table, with {field.name} in its DDL.",
                )
            data_type = extended(old.dataType, field.dataType, can_widen=can_widen)
            members[field.name.lower()] = StructField(old.name, data_type, metadata=old.metadata)
        return StructType(list(members.values()))
    if isinstance(stored, ArrayType) and isinstance(wanted, ArrayType):
        return ArrayType(extended(stored.elementType, wanted.elementType, can_widen=can_widen))
    if isinstance(stored, MapType) and isinstance(wanted, MapType):
        return MapType(stored.keyType, extended(stored.valueType, wanted.valueType, can_widen=can_widen))
    if isinstance(stored, DecimalType) and isinstance(wanted, DecimalType):
        scale = max(stored.scale, wanted.scale)
        digits = max(each.precision - each.scale for each in (stored, wanted))
        wanted = DecimalType(min(digits + scale, DECIMAL_DIGITS_MAX), scale)
    return wanted if stored is None or (can_widen and _is_wider(wanted, stored)) else stored


def convert_rows(
    rows: pa.Table | pa.RecordBatch, schema: pa.Schema, *, has_binary_floats: bool = False
) -> pa.Table | pa.RecordBatch:
    """Convert stored rows to a wider schema. Fields are matched by name, and a missing one is NULL.

    Args:
        has_binary_floats: whether a FLOAT was written as binary, as in Avro. As a DOUBLE it then keeps that value.

    Raises:
        DigitsLostError: a number would change.
    """
    columns = []
    for field in schema:
        column = rows.column(field.name) if field.name in rows.schema.names else pa.nulls(rows.num_rows, field.type)
        column = column.combine_chunks() if isinstance(column, pa.ChunkedArray) else column
        try:
            columns.append(_convert(column, field.type, has_binary_floats=has_binary_floats))
        except pa.ArrowInvalid as cause:
            error = DigitsLostError(
                f"the target has a number in column {field.name} that its new type cannot hold; nothing was changed",
                hint="Give the field a DECIMAL type with enough digits, or export into another directory.",
            )
            error.fields = {field.name: measure(column)}
            raise error from cause
    return type(rows).from_arrays(columns, schema=schema)


def _convert(column: pa.Array, data_type: pa.DataType, *, has_binary_floats: bool) -> pa.Array:
    types, convert = pa.types, partial(_convert, has_binary_floats=has_binary_floats)
    if column.type == data_type and not types.is_nested(data_type):
        return column
    if types.is_struct(data_type):
        stored = dict(zip((field.name for field in column.type), column.flatten(), strict=True))
        members = [convert(stored.get(f.name, pa.nulls(len(column), f.type)), f.type) for f in data_type]
        return pa.StructArray.from_arrays(members, fields=list(data_type), mask=column.is_null())
    if types.is_nested(data_type):
        column = pa.concat_arrays([column])  # `from_arrays` takes no mask with the offsets of a slice.
        offsets, mask = column.offsets.cast(pa.int32()), column.is_null()
        if types.is_map(data_type):
            keys, items = column.keys.cast(data_type.key_type), convert(column.items, data_type.item_type)
            return pa.MapArray.from_arrays(offsets, keys, items, type=data_type, mask=mask)
        items = convert(column.values, data_type.value_type)
        return pa.ListArray.from_arrays(offsets, items, type=data_type, mask=mask)
    if types.is_floating(column.type) and not (has_binary_floats and types.is_floating(data_type)):
        # A float stands for the shortest number that prints as it.
        return _from_floats(column.cast(pa.string()), data_type)
    if types.is_integer(column.type) and types.is_floating(data_type):
        if pc.greater_equal(pc.abs(column.cast(data_type, safe=False)), float(DOUBLE_INTEGER_MAX)).true_count:
            raise pa.ArrowInvalid("an integer is too large for a double")
    elif types.is_decimal(data_type):
        column = column.cast(pa.decimal256(2 * DECIMAL_DIGITS_MAX, data_type.scale))
    return column.cast(data_type)


def _from_floats(texts: pa.Array, data_type: pa.DataType) -> pa.Array:
    if pa.types.is_floating(data_type):
        return texts.cast(data_type)
    if pc.match_substring_regex(texts, r"e[-+]([4-9][0-9]|[0-9]{3})").true_count:  # Arrow's parser could overflow.
        raise pa.ArrowInvalid("a number is out of the range of a decimal")
    return texts.cast(pa.decimal256(2 * DECIMAL_DIGITS_MAX, data_type.scale)).cast(data_type)


def _is_wider(wide: DataType, narrow: DataType) -> bool:
    """Return whether a number type may replace another. `convert_rows` still checks each stored value."""
    digits = _INTEGER_DIGITS.get(narrow.simpleString())
    if isinstance(wide, DecimalType):
        if isinstance(narrow, DecimalType):
            return wide.scale >= narrow.scale and wide.precision >= narrow.precision
        return digits is not None or isinstance(narrow, t.FloatType | t.DoubleType)
    if isinstance(wide, t.DoubleType):
        return digits is not None or isinstance(narrow, t.FloatType)
    return digits is not None and _INTEGER_DIGITS.get(wide.simpleString(), 0) > digits


def _evolved(stored: DataType | None, shape: Shape, path: FieldPath, *, can_widen: bool) -> DataType | None:
    if isinstance(shape, dict) and isinstance(stored, StructType | None):
        return evolved(stored, shape, can_widen=can_widen, path=path)
    if isinstance(shape, list) and isinstance(stored, ArrayType | None):
        element = _evolved(None if stored is None else stored.elementType, shape[0], (*path, None), can_widen=can_widen)
        return None if element is None else ArrayType(element)
    if isinstance(shape, MapOf | dict) and isinstance(stored, MapType | None):
        item = _evolved(
            None if stored is None else stored.valueType, item_of(shape), (*path, None), can_widen=can_widen
        )
        return None if item is None else MapType(t.StringType(), item)
    if stored is None:
        return _scalar(shape_ddl(shape))
    return _widened(stored, shape) if can_widen and isinstance(shape, Numbers) else stored


def _widened(stored: DataType, found: Numbers) -> DataType:
    """Return the number type that holds the stored and the found numbers, or the stored type if there is none."""
    name = stored.simpleString()
    if isinstance(stored, DecimalType):
        if found.digits <= stored.precision - stored.scale and found.scale <= stored.scale:
            return stored
        known = Numbers(scale=stored.scale, is_bigint=False, is_double=False)
    elif name in _INTEGER_DIGITS:
        if found.is_bigint and found.digits < _INTEGER_DIGITS[name]:
            return stored
        known = Numbers()
    elif name in {"float", "double"}:
        known = Numbers(is_bigint=False)
    else:
        return stored
    if found.is_decimal and found.numeric_ddl() != "double":
        found = replace(found, is_double=False)
    both = merge(known, replace(found, is_decimal=False))  # All 38 digits, so that the next number needs no rewrite.
    assert isinstance(both, Numbers), "both sides are numbers"
    return _scalar(both.numeric_ddl()) or stored


def _scalar(ddl: str | None) -> DataType | None:
    if ddl is not None and ddl.startswith("decimal"):
        return DecimalType(*map(int, ddl.removeprefix("decimal(").removesuffix(")").split(",")))
    return None if ddl is None else _SCALARS[ddl]
