"""Takes the timestamps of records from a column of their rows, for loads and typed writes."""

import logging
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Final
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.core.model.errors import ExactlogError
from exactlog.pipeline.typed.advice import shortened
from exactlog.pipeline.typed.cells import EPOCH, MISFITS, POINT_NUMBER, CellRules
from exactlog.pipeline.typed.text_columns import nullified, text_set
from exactlog.pipeline.typed.time_columns import plain_times
from exactlog.pipeline.typed.value_conventions import EPOCH_UNITS, ValueFormat

_log = logging.getLogger("exactlog.pipeline")

_TIMES: Final = pa.timestamp("us", "UTC")  # Spark accepts no other unit.
_ZONE_SUFFIX: Final = r"(?i)\d[T ]\d.*(Z|UTC|[-+][\d:]+)\s*$"


def record_times(
    column: pa.Array, value_format: ValueFormat, error: Callable[[int, str], ExactlogError]
) -> pa.TimestampArray:
    """Convert times, dates, text or numbers to timestamps. A number needs a format that states its unit.

    Args:
        error: builds the error for the first row without a usable time, from its index and a description of its cell.
    """
    times = _times(column, value_format)
    index = pc.index(pc.less(times.cast(pa.int64()), 0).fill_null(fill_value=True), True).as_py()
    if index < 0:
        return times
    text = column.slice(index, 1).cast(pa.string())[0].as_py()
    if text is None or not text.strip() or text in value_format.nulls:
        raise error(index, "no time")
    problem = "a time before 1970" if times[index].is_valid else "an unreadable or ambiguous time"
    if not times[index].is_valid and _at_clock_change(text, value_format) is not None:
        problem = f"a time that the change to summer time skips in {value_format.time_zone}"
    raise error(index, f"{problem} ({shortened(repr(text))})")


def lacks_zone(column: pa.Array) -> bool:
    """Return whether a column has a time of day without a zone."""
    if pa.types.is_timestamp(column.type):
        return column.type.tz is None
    if pa.types.is_date(column.type):
        return False
    return bool(pc.and_not(pc.match_substring(column, ":"), pc.match_substring_regex(column, _ZONE_SUFFIX)).true_count)


def earlier_reading(text: str, value_format: ValueFormat) -> datetime | None:
    """Return the first occurrence of a local time that a clock change repeats, or None for any other text."""
    readings = _at_clock_change(text, value_format)
    if readings is None or readings[0] > readings[1]:  # The readings of a skipped time are in reverse order.
        return None
    return readings[0]


def _times(column: pa.Array, value_format: ValueFormat) -> pa.TimestampArray:
    """Return each cell's time, or NULL if it has none."""
    if pa.types.is_date(column.type):
        column = column.cast(pa.timestamp("ms"))
    if pa.types.is_timestamp(column.type) and (column.type.tz or value_format.time_zone in {None, "UTC"}):
        return column.cast(_TIMES, safe=False)  # This drops nanoseconds.
    rules = CellRules(value_format)
    convert = rules.converter(_TIMES, "timestamp")
    unit_ns = EPOCH_UNITS.get(value_format.timestamp_format or "")
    repeated: list[str] = []

    def time_of(text: str) -> object:
        with suppress(*MISFITS):
            if unit_ns and text not in value_format.nulls and POINT_NUMBER.fullmatch(text.strip()):
                return _after_epoch(Decimal(text) * unit_ns)
            return convert(text)
        earlier = earlier_reading(text, value_format)
        if earlier is not None:
            repeated.append(text)
        return earlier

    cells = column.cast(pa.string()).dictionary_encode()
    is_marker = pc.is_in(cells.dictionary, options=text_set(value_format.nulls))
    times = plain_times(nullified(cells.dictionary, is_marker), rules, has_zone=True).cast(_TIMES)
    if times.null_count:
        rest = pa.array(map(time_of, cells.dictionary.filter(times.is_null()).to_pylist()), _TIMES)
        times = pc.replace_with_mask(times, times.is_null(), rest)
    if repeated:
        _log.warning(
            "times such as %r occur twice in %s, because summer time ends; their records get the earlier time",
            repeated[0],
            value_format.time_zone,
        )
    return times.take(cells.indices)


def _at_clock_change(text: str, value_format: ValueFormat) -> tuple[datetime, datetime] | None:
    """Return a local time's readings with the offsets before and after a clock change, if they differ."""
    if value_format.time_zone is None:
        return None
    with suppress(*MISFITS):
        local = CellRules(value_format).converter(pa.timestamp("us"), "timestamp")(text)
        if isinstance(local, datetime):
            zone = ZoneInfo(value_format.time_zone)
            before, after = (local.replace(tzinfo=zone, fold=fold).astimezone(UTC) for fold in (0, 1))
            return None if before == after else (before, after)
    return None


def _after_epoch(nanoseconds: Decimal) -> datetime:
    return EPOCH + timedelta(microseconds=int(nanoseconds // 1000))
