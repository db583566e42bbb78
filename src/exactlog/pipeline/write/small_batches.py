"""Collects a small micro-batch, so that the driver can write it without a shuffle and without Python tasks.

A stream with state has a task for each shuffle partition, however few rows arrive. Starting Python for each of those
tasks takes longer than writing a hundred rows.

Spark cannot report the size of a micro-batch without computing it. So `SizeForecast` predicts the size from the earlier
micro-batches, and `collect_if_small` stays safe if the prediction is wrong. It keeps two invariants:

- It returns all rows or none. If a task withholds a row, it sends a placeholder, and the driver discards the whole
  result. Spark then computes the micro-batch again for the writing tasks, as it would after a crash.
- The driver receives at most `COLLECTED_BYTES_MAX` from all tasks together.

Each task gets an equal allowance of bytes. A SQL expression can see a row's size and its number in the task, but a
running total would need a shuffle. So the first row may fill the allowance, the second may have half of that size, the
third a third, and so on. Rows of equal size then pass exactly if their total fits. In the worst case, every row is at
its limit, and the task sends 1 + 1/2 + 1/3 + ... allowances.
"""

import math
from functools import lru_cache
from typing import Any, Final

import pyarrow as pa
from pyspark.sql import DataFrame
from pyspark.sql import types as st

from exactlog.pipeline.errors import explain
from exactlog.pipeline.write.private_names import if_available

COLLECTED_BYTES_MAX: Final = 32 * 1024 * 1024
SMALL_ROWS_MAX: Final = 1_000
"""A micro-batch with more rows predicts that the next one is large too."""
TASK_ROWS_MAX: Final = 2 * SMALL_ROWS_MAX
FIELDS_MAX: Final = 50
"""Spark plans the expression for a row's size in every micro-batch, and that time grows faster than the row's width."""

_ALLOWANCES_MAX: Final = 1 + math.log(TASK_ROWS_MAX + 1)
"""An upper bound of 1 + 1/2 + 1/3 + ... over a task's rows and its last placeholder."""
_CELL_BYTES: Final = 17
"""The most that Arrow needs for a cell apart from its text or its elements: a decimal and its NULL flag."""
_FIXED_WIDTH: Final = (st.NumericType, st.BooleanType, st.DateType, st.TimestampType, st.TimestampNTZType, st.NullType)
_ROW_NUMBER: Final = f"(monotonically_increasing_id() & {2**33 - 1}) + 1"
"""The lower 33 bits of this id count the rows of a task."""
_STREAK_AFTER_MISS_MIN: Final = 8
_STREAK_AFTER_MISS_MAX: Final = 1_000


class SizeForecast:
    """Predicts a small micro-batch after a streak of small ones. At first, a streak of one is enough."""

    def __init__(self) -> None:
        self._streak = 0
        self._streak_needed = 1

    @property
    def expects_small(self) -> bool:
        return self._streak >= self._streak_needed

    def note_written(self, row_count: int) -> None:
        self._streak = self._streak + 1 if row_count <= SMALL_ROWS_MAX else 0

    def note_miss(self) -> None:
        """Require twice the streak that has just misled, so that regular bursts are not each computed twice."""
        self._streak_needed = min(max(2 * self._streak, _STREAK_AFTER_MISS_MIN), _STREAK_AFTER_MISS_MAX)
        self._streak = 0


@lru_cache(maxsize=1024)
def forecast_of(_run: str, _txn_app_id: str | None, _topic: str | None) -> SizeForecast:
    """Return the forecast of one sink in one run of a query. A restart gets a new one, because it has a backlog."""
    return SizeForecast()


def field_count(kind: st.DataType) -> int:
    """Count the fields of a type, including nested ones."""
    match kind:
        case st.StructType():
            return sum(field_count(each.dataType) for each in kind)
        case st.MapType():
            return field_count(kind.keyType) + field_count(kind.valueType)
        case st.ArrayType():
            return field_count(kind.elementType)
        case _:
            return 1


def collect_if_small(df: DataFrame, *, task_count: int) -> list[pa.RecordBatch] | None:
    """Return all rows in the order of their tasks, or None if they are too many or too large."""
    try:
        batches = if_available(lambda: collect_bounded(df, task_count=task_count), otherwise="writes only from tasks")
    except Exception as error:
        raise explain(error) from error
    if batches is None or any(batch["row"].null_count for batch in batches):
        return None
    rows = [batch["row"] for batch in batches if batch.num_rows]
    return [pa.RecordBatch.from_struct_array(pa.concat_arrays(rows))] if rows else []


def collect_bounded(df: DataFrame, *, task_count: int) -> list[pa.RecordBatch]:
    """Collect the rows that the tasks may send, as one struct column `row`. A placeholder is NULL."""
    allowance = int(COLLECTED_BYTES_MAX / _ALLOWANCES_MAX / task_count)
    empty_row_bytes = _fixed_bytes(df.schema)
    rows_max = min(TASK_ROWS_MAX, allowance // empty_row_bytes)
    row_bytes = f"{empty_row_bytes} + {_variable_bytes('`row`', df.schema)}"
    numbered = df.selectExpr("struct(*) AS `row`", f"{_ROW_NUMBER} AS number")
    # A stateful operator commits its state only if all of its output is consumed. A filter does that, unlike `limit`.
    first_rows = numbered.where(f"number <= {rows_max + 1}")
    fits = f"number <= {rows_max} AND number * ({row_bytes}) <= {allowance}"
    sent: Any = first_rows.selectExpr(f"if({fits}, `row`, NULL) AS `row`")
    # The public `toArrow` casts these batches, which fails for a NULL struct that has a NOT NULL field.
    return list(sent._collect_as_arrow())  # noqa: SLF001


def _fixed_bytes(kind: st.DataType) -> int:
    """Return the bytes that every value of a type needs in Arrow, even a NULL."""
    fields = kind.fields if isinstance(kind, st.StructType) else []
    return _CELL_BYTES + sum(_fixed_bytes(field.dataType) for field in fields)


def _variable_bytes(value: str, kind: st.DataType) -> str:
    """Return SQL for the bytes of a value's text and elements. Its result is never NULL."""
    if isinstance(kind, _FIXED_WIDTH):
        return "0"
    match kind:
        case st.StructType():
            terms = (_variable_bytes(f"{value}.`{each.name.replace('`', '``')}`", each.dataType) for each in kind)
            return " + ".join(term for term in terms if term != "0") or "0"
        case st.MapType():
            entry = st.StructType().add("key", kind.keyType).add("value", kind.valueType)
            return _variable_bytes(f"map_entries({value})", st.ArrayType(entry))
        case st.ArrayType(elementType=element):
            element_bytes = f"{_fixed_bytes(element)} + {_variable_bytes('item', element)}"
            return f"coalesce(aggregate({value}, 0L, (total, item) -> total + {element_bytes}), 0L)"
        case st.StringType() | st.BinaryType():
            return f"coalesce(octet_length({value}), 0L)"
        case _:  # SQL has no function for the stored size of a VARIANT, so its text is the estimate.
            return f"coalesce(octet_length(string({value})), 0L)"
