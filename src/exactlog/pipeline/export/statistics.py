"""The column statistics by which readers of a Delta table skip files. A bound that might be wrong is left out."""

import math
from collections import Counter
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import TYPE_CHECKING, Any, Final

from exactlog.pipeline.export.column_names import flat_name

if TYPE_CHECKING:
    import pyarrow as pa

COLUMNS_MAX: Final = 32
"""How many leading scalar columns are measured, as in Delta Lake. The position in the log is always measured."""
TEXT_LENGTH_MAX: Final = 64

_POSITION: Final = ("topic", "partition", "offset", "timestamp", "delta_version")
_ALWAYS_MEASURED: Final = frozenset({*_POSITION, *map(flat_name, _POSITION)})
_DOUBLE_DIGITS: Final = 15
_LAST_CHARACTER: Final = "\U0010ffff"


class ColumnStatistics:
    """The row count, and the bounds and NULL counts of the top-level scalar columns of one file."""

    def __init__(self) -> None:
        self.row_count = 0
        self._least: dict[str, Any] = {}
        self._largest: dict[str, Any] = {}
        self._nulls: Counter[str] = Counter()

    def add(self, rows: "pa.Table | pa.RecordBatch") -> None:
        import pyarrow as pa  # noqa: PLC0415  optional dependency
        import pyarrow.compute as pc  # noqa: PLC0415

        types = pa.types
        kinds = (types.is_integer, types.is_floating, types.is_decimal, types.is_string, types.is_temporal)
        self.row_count += rows.num_rows
        scalars = [field for field in rows.schema if types.is_boolean(field.type) or any(k(field.type) for k in kinds)]
        for index, field in enumerate(scalars):
            name, column = field.name, rows.column(field.name)
            if index >= COLUMNS_MAX and name not in _ALWAYS_MEASURED:
                continue
            self._nulls[name] += column.null_count
            least, largest = pc.min_max(column).as_py().values()
            if types.is_floating(field.type) and pc.any(pc.is_nan(column)).as_py():
                least, largest = -math.inf, math.inf  # Readers disagree on where NaN sorts.
            if least is not None:
                self._least[name] = min(least, self._least.get(name, least))
                self._largest[name] = max(largest, self._largest.get(name, largest))

    def as_delta_stats(self) -> dict[str, Any]:
        least = {name: _bound(value, is_upper=False) for name, value in self._least.items()}
        largest = {name: _bound(value, is_upper=True) for name, value in self._largest.items()}
        known = [name for name in least if least[name] is not None and largest[name] is not None]
        return {
            "numRecords": self.row_count,
            "minValues": {name: least[name] for name in known},
            "maxValues": {name: largest[name] for name in known},
            "nullCount": dict(self._nulls),
        }


def _bound(value: object, *, is_upper: bool) -> object:
    """Return a JSON value that is at least as far out as the given one, or None."""
    match value:
        case str() if len(value) > TEXT_LENGTH_MAX:
            if is_upper and value[TEXT_LENGTH_MAX] == _LAST_CHARACTER:
                return None
            return value[:TEXT_LENGTH_MAX] + _LAST_CHARACTER * is_upper
        case float():
            return value if math.isfinite(value) else None
        case Decimal():  # Some readers parse the JSON number as a double.
            return float(value) if len(value.as_tuple().digits) <= _DOUBLE_DIGITS else None
        case datetime():
            return _time_bound(value, is_upper=is_upper)
        case date():
            return value.isoformat()
        case _:
            return value


def _time_bound(value: datetime, *, is_upper: bool) -> str | None:
    """Round outwards to milliseconds, which is the precision of Delta's statistics."""
    try:
        moved = value + timedelta(microseconds=999 if is_upper else 0)
    except OverflowError:
        return None
    if value.tzinfo is None:
        return moved.isoformat(timespec="milliseconds")
    return moved.astimezone(UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
