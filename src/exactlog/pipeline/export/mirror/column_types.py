"""Chooses the type of each column of a mirror from its successive declarations."""

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from pyspark.sql import types as t

from exactlog.pipeline.export.columns.evolution import covers, extended
from exactlog.pipeline.export.mirror.conversions import can_convert, is_boolean_change
from exactlog.pipeline.export.mirror.declarations import UNBOUNDED, Column, Declaration
from exactlog.pipeline.export.mirror.notices import MirrorNotice, type_kept

_INTEGERS: Final = {"int8": t.ByteType(), "int16": t.ShortType(), "int32": t.IntegerType()}
_LONG_DIGITS: Final = 19


class Step(NamedTuple):
    """A declaration and the one before it, which is None for a topic's first, and the same if nothing changed."""

    previous: Declaration | None
    declaration: Declaration


def declared_types(stored: t.StructType, steps: Sequence[Step]) -> t.StructType:
    """Return the stored fields with the types that they should get, followed by the new fields.

    Raises:
        ValueSchemaError: two names of one declaration differ only in case.
    """
    stored_types = {field.name.lower(): field.dataType for field in stored}
    fields = {field.name.lower(): field for field in stored}
    for previous, declaration in steps:
        typed = [(each, t.StructField(each.name, each.data_type)) for each in declaration.columns if each.data_type]
        extended(t.StructType(), t.StructType([field for _, field in typed]), can_widen=False)  # It checks the names.
        for column, declared in typed:
            key = column.name.lower()
            field = fields.setdefault(key, declared)
            before = None if previous is None else previous.find(column.name)
            if before is not None and (before.type, before.source_type) == (column.type, column.source_type):
                data_type = field.dataType
            elif previous is None and key in stored_types:  # The table's owner has chosen the type.
                data_type = _widened(field.dataType, column)
            else:
                data_type = _followed(field.dataType, stored_types.get(key), column)
            name = field.name if key in stored_types else column.name
            fields[key] = t.StructField(name, data_type, metadata=field.metadata)
    return t.StructType(list(fields.values()))


def holds(data_type: t.DataType, column: Column) -> bool:
    """Return whether a type holds every value of a declared column exactly."""
    needed = _needed(data_type, column)
    if isinstance(data_type, t.DecimalType) and isinstance(needed, t.DoubleType):
        return False
    return covers(data_type, needed, can_widen=True) and _widened(data_type, column) == data_type


def undeclared_fields(table: t.StructType, declarations: Sequence[Declaration | None]) -> set[str] | None:
    """Name the fields whose type only their values show: maps, and number columns of unbounded decimals.

    None stands for all fields, because some events have no declaration.
    """
    if None in declarations:
        return None
    types = {field.name.lower(): field.dataType for field in table}
    return {
        column.name
        for declaration in filter(None, declarations)
        for column in declaration.columns
        if column.type is None
        or (column.source_type == UNBOUNDED and types.get(column.name.lower()) != column.data_type)
    }


def kept_types(topic: str, table: t.StructType, declaration: Declaration) -> Iterator[MirrorNotice]:
    """Report the columns of a table that do not have their declared type."""
    for field in table:
        column = declaration.find(field.name)
        if column is not None and column.type is not None and not holds(field.dataType, column):
            is_boolean = is_boolean_change(column.data_type, field.dataType)
            may_differ = is_boolean or not can_convert(column.data_type, field.dataType)
            kept = field.dataType.simpleString()
            yield type_kept(topic, field.name, kept=kept, declared=column.type_name, may_differ=may_differ)


def _followed(current: t.DataType, stored: t.DataType | None, column: Column) -> t.DataType:
    """Return the type after one migration. `stored` is that of the table's files, if they have the column."""
    assert column.data_type is not None, "the column has a declared type"
    for candidate in (current, stored or current):
        if holds(wider := _widened(candidate, column), column):
            return wider
    if stored is None or (column.source_type != UNBOUNDED and can_convert(stored, column.data_type)):
        return column.data_type
    return _widened(current, column)


def _widened(data_type: t.DataType, column: Column) -> t.DataType:
    return extended(data_type, _needed(data_type, column), can_widen=True)


def _needed(data_type: t.DataType, column: Column) -> t.DataType:
    """Express a declared type in the same family of numbers as another type, so that the two can be compared."""
    declared = _INTEGERS.get(column.source_type) or column.data_type or data_type
    if isinstance(declared, t.IntegralType) and isinstance(data_type, t.DecimalType):
        return t.DecimalType(_LONG_DIGITS, 0)
    if isinstance(declared, t.FloatType) and not isinstance(data_type, t.FloatType):
        return t.DoubleType()
    return declared
