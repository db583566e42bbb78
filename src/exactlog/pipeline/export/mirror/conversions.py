"""Converts cells to the type that a migration has given their column. Stored rows and older events share the rules."""

import pyarrow as pa
import pyarrow.compute as pc
from pyspark.sql import types as t

from exactlog.pipeline.export.mirror.declarations import Column
from exactlog.pipeline.typed.text_columns import kept

_TIMES = (t.TimestampType, t.TimestampNTZType)


def can_convert(old: t.DataType | None, new: t.DataType | None) -> bool:
    """Return whether `convert` has a rule for two different types. Wider numbers need none."""
    if old == new:
        return False
    if isinstance(new, t.StringType):
        return isinstance(old, t.AtomicType)
    if isinstance(new, _TIMES):
        return isinstance(old, (t.DateType, *_TIMES))
    return is_boolean_change(old, new)


def is_boolean_change(old: t.DataType | None, new: t.DataType | None) -> bool:
    """Return whether a boolean becomes a number, or an integer a boolean. MySQL's BOOLEAN is declared as either."""
    if isinstance(old, t.BooleanType):
        return isinstance(new, t.NumericType)
    return isinstance(old, t.IntegralType) and isinstance(new, t.BooleanType)


def convert(cells: pa.Array, new: pa.DataType, time_zone: str | None) -> pa.Array:
    """Convert cells, with local times in a zone that defaults to UTC. Only 0 and 1 are booleans, and others get NULL.

    Raises:
        pa.ArrowInvalid: bytes are not UTF-8.
    """
    if pa.types.is_boolean(new):
        return kept(cells.cast(new), pc.is_in(cells, pa.array([0, 1], cells.type)))
    if pa.types.is_boolean(cells.type) and not pa.types.is_string(new):
        return pc.if_else(cells, pa.scalar(1, new), pa.scalar(0, new))
    if not pa.types.is_timestamp(new):
        return cells.cast(new)
    zone = time_zone or "UTC"
    if pa.types.is_timestamp(cells.type) and cells.type.tz is not None:
        return pc.local_timestamp(cells.cast(pa.timestamp("us", zone))).cast(new)
    local = cells.cast(pa.timestamp("us"))
    if new.tz is None:
        return local
    return pc.assume_timezone(local, zone, ambiguous="latest", nonexistent="latest").cast(new)


def default_cell(column: Column, wanted: pa.DataType) -> pa.Scalar | None:
    """Return a column's constant default in the table's type, or None if that cannot hold it."""
    text = column.constant
    if isinstance(column.data_type, t.BooleanType) and not pa.types.is_string(wanted):
        text = "1" if text == "true" else "0"
    try:
        return pa.scalar(text, pa.string()).cast(wanted)
    except pa.ArrowInvalid, pa.ArrowNotImplementedError:
        return None
