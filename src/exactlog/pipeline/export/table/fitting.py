"""Fits the columns of an export into a table that others may have created or extended."""

from collections.abc import Callable, Collection
from copy import copy

from msgspec.structs import replace
from pyspark.sql.types import ArrayType, DataType, MapType, StructType

from exactlog.pipeline.export.columns.evolution import extended
from exactlog.pipeline.export.columns.export_columns import ExportColumns
from exactlog.pipeline.export.columns.names import DATE, FLAT_NAMES, TRANSFORM_INPUT, flat_name, is_flat
from exactlog.pipeline.export.table.target import require_only_new_fields
from exactlog.pipeline.schema import COLUMN_NAMES


def is_foreign(table: StructType) -> bool:
    """Return whether no export has given a table its columns."""
    position = {"topic", "partition", "offset"}
    has_position = position <= set(table.names) or set(map(flat_name, position)) <= set(table.names)
    return not has_position and not any(TRANSFORM_INPUT in field.metadata for field in table)


def require_fitting(
    target: object, stored: StructType, wanted: ExportColumns, *, written: Collection[str], has_rows: Callable[[], bool]
) -> None:
    """Raise `SchemaDiffersError` unless the table can take the wanted columns. It may also have others.

    Args:
        written: the columns that earlier runs have filled, and that this one must therefore fill too.
        has_rows: called only for a foreign table, because it may read the table's whole log. Without rows, that table
            gets the columns of the records.
    """
    if wanted.retype_rows is not None:  # The table was opened with these columns, and only their types differ.
        return
    names = set(wanted.written_type.names)
    own = {*names, *written, *FLAT_NAMES}
    if not is_flat(names):
        own |= {*COLUMN_NAMES, DATE}
    shared = [field for field in stored if field.name in own]
    if shared and is_foreign(stored) and not has_rows():
        shared += [field for field in wanted.written_type if field.name not in stored.names]
    require_only_new_fields(target, StructType(shared), wanted, can_widen=True)
    extended(stored, wanted.written_type, can_widen=False)  # This rejects names that differ only in case.


def whole_table(stored: StructType, wanted: ExportColumns) -> ExportColumns:
    """Add the table's other columns, so that a rewritten file keeps them."""
    return replace(wanted, written_type=merged(stored, wanted.written_type).toNullable())


def merged(stored: StructType, wanted: StructType) -> StructType:
    """Give a table the wanted fields and types. Its fields keep their order, comments and NOT NULL."""
    fields = {field.name: copy(field) for field in stored}
    for field in wanted:
        if field.name in fields:
            fields[field.name].dataType = _merged(fields[field.name].dataType, field.dataType)
        else:
            fields[field.name] = field
    return StructType(list(fields.values()))


def _merged(stored: DataType, wanted: DataType) -> DataType:
    if isinstance(stored, StructType) and isinstance(wanted, StructType):
        return merged(stored, wanted)
    if isinstance(stored, ArrayType) and isinstance(wanted, ArrayType):
        return ArrayType(_merged(stored.elementType, wanted.elementType), stored.containsNull)
    if isinstance(stored, MapType) and isinstance(wanted, MapType):
        return MapType(stored.keyType, _merged(stored.valueType, wanted.valueType), stored.valueContainsNull)
    return wanted
