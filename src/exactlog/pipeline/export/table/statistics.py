"""The column statistics by which readers of a Delta table skip files.

Every measured column that has a value gets both bounds, in plain notation. The `deltalake` package reads a missing
bound or an exponent in a decimal as NULL, and then leaves the file out of every query that filters by the column.

It expects bounds for the table's first 32 columns, or for those that a setting names. A file's columns can be in
another order, and the setting can change after the file was written. So all scalar columns are measured.

A struct gets empty bounds. Without them, that package assumes that the struct is never NULL.
"""

import math
from collections import Counter
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

import msgspec

if TYPE_CHECKING:
    import pyarrow as pa

TEXT_LENGTH_MAX: Final = 64

_LAST_CHARACTER: Final = "\U0010ffff"


class ColumnStatistics:
    """The row count, and the bounds and NULL counts of the top-level scalar columns of one file."""

    def __init__(self) -> None:
        self.row_count = 0
        self._least: dict[str, Any] = {}
        self._largest: dict[str, Any] = {}
        self._nulls: Counter[str] = Counter()
        self._structs: dict[str, object] = {}

    def add(self, rows: "pa.Table | pa.RecordBatch") -> None:
        import pyarrow as pa  # noqa: PLC0415  optional dependency
        import pyarrow.compute as pc  # noqa: PLC0415

        self.row_count += rows.num_rows
        self._structs |= struct_bounds(rows.schema)
        for name in measured_columns(rows.schema):
            column = rows.column(name)
            self._nulls[name] += column.null_count
            least, largest = pc.min_max(column).as_py().values()
            if pa.types.is_floating(column.type) and pc.any(pc.is_nan(column)).as_py():
                least, largest = -math.inf, math.inf  # With NaN as a bound, Arrow's filters give wrong rows.
            if least is not None:
                self._least[name] = min(least, self._least.get(name, least))
                self._largest[name] = max(largest, self._largest.get(name, largest))

    def as_delta_stats(self) -> str:
        """Return the JSON for the field `stats` of an add action."""
        stats = {
            "numRecords": self.row_count,
            "minValues": {name: _bound(value, is_upper=False) for name, value in self._least.items()} | self._structs,
            "maxValues": {name: _bound(value, is_upper=True) for name, value in self._largest.items()} | self._structs,
            "nullCount": self._nulls,
        }
        return msgspec.json.encode(stats).decode()


def measured_columns(schema: "pa.Schema") -> list[str]:
    """Return the names of the columns that have statistics."""
    from pyarrow import types as t  # noqa: PLC0415  optional dependency

    kinds = (t.is_boolean, t.is_integer, t.is_floating, t.is_decimal, t.is_string, t.is_temporal)
    return [field.name for field in schema if any(is_kind(field.type) for is_kind in kinds)]


def struct_bounds(schema: "pa.Schema") -> dict[str, object]:
    """Return the bounds of the struct columns, which say nothing about their fields."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    return {field.name: {} for field in schema if pa.types.is_struct(field.type)}


def _bound(value: object, *, is_upper: bool) -> object:
    """Return a JSON value that is at least as far out as the given one."""
    match value:
        case str() if len(value) > TEXT_LENGTH_MAX and value[TEXT_LENGTH_MAX] != _LAST_CHARACTER:
            return value[:TEXT_LENGTH_MAX] + _LAST_CHARACTER * is_upper
        case float() if math.isinf(value):
            return "Infinity" if value > 0 else "-Infinity"
        case Decimal():
            return msgspec.Raw(f"{value:f}")
        case datetime():
            return _time_bound(value, is_upper=is_upper)
        case _:
            return value


def _time_bound(value: datetime, *, is_upper: bool) -> str:
    """Round outwards to milliseconds, which is the precision of Delta's statistics."""
    value = value if value.tzinfo is None else value.astimezone(UTC)
    try:
        text = (value + timedelta(microseconds=999 if is_upper else 0)).isoformat(timespec="milliseconds")
    except OverflowError:  # the last millisecond of the year 9999
        text = value.isoformat()
    return text.replace("+00:00", "Z")
