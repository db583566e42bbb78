"""Parses the usual spellings of times with Arrow, a whole column at a time.

`CellRules` defines the result. A cell that it might read differently is NULL here, and is left to it.
"""

import re
from datetime import datetime, timedelta
from functools import lru_cache
from typing import Final
from zoneinfo import ZoneInfo

import pyarrow as pa
import pyarrow.compute as pc

from exactlog.pipeline.typed.cells import CellRules
from exactlog.pipeline.typed.text_columns import content_of, nullified
from exactlog.pipeline.typed.value_conventions import EPOCH_UNITS

_TIMES: Final = pa.timestamp("us")
_YEAR: Final = r"[1-8]\d{3}"
"""No offset moves such a year out of Python's range."""
_DAY: Final = rf"{_YEAR}-\d\d-\d\d"
_CLOCK: Final = r"[T ]\d\d:\d\d(?::\d\d(?:\.\d{1,6})?)?"
_LOCAL: Final = rf"^{_DAY}(?:{_CLOCK})?$"
_WITH_OFFSET: Final = rf"^{_DAY}{_CLOCK}(?:Z|[-+]\d\d(?::?\d\d)?)$"
_NUMERIC_PATTERN: Final = re.compile(r"%[Ymd][-./]%[Ymd][-./]%[Ymd](?:[T ]%H:%M(?::%S)?)?")
_PUNCTUATION: Final = re.compile(r"(?<!%)[-./:,]")
_MARKS_BEFORE: Final = {"Y": "", "m": "-", "d": "-", "H": " ", "M": ":", "S": ":"}
_EPOCH_DIGITS_MAX: Final = {10**9: 11, 10**6: 14, 10**3: 17}
"""By the nanoseconds in a unit. These reach the year 5138."""


def may_be_time(text: str, rules: CellRules) -> bool:
    """Return False if `time_shape` finds no time in this text, whatever its digits are."""
    return text.strip()[4:5] == "-" or any(_may_match(pattern, text) for pattern in rules.patterns)


def plain_times(cells: pa.StringArray, rules: CellRules, *, has_zone: bool) -> pa.TimestampArray:
    """Return the times in a type without a zone. Those with an offset are in UTC, and with `has_zone` all are."""
    if unit_ns := EPOCH_UNITS.get(rules.format.timestamp_format or ""):
        return _after_epoch(cells, unit_ns)
    content = content_of(cells).decode(errors="replace") if rules.patterns else ""
    pattern = next((each for each in rules.patterns if _may_match(each, content)), None)
    texts = cells if pattern is None else _as_iso(cells, pattern)
    local = _parsed(texts, _LOCAL, _TIMES)
    if has_zone and local.null_count < len(local):
        rules.note_zoneless_time()
        local = _in_utc(local, rules.format.time_zone)
    if not local.null_count:
        return local
    return pc.coalesce(local, _parsed(texts, _WITH_OFFSET, pa.timestamp("us", "UTC")).cast(_TIMES))


def _may_match(pattern: str, text: str) -> bool:
    return all(mark in text for mark in _PUNCTUATION.findall(pattern))


def _parsed(cells: pa.StringArray, regex: str, data_type: pa.DataType) -> pa.Array:
    try:
        return nullified(cells, pc.invert(pc.match_substring_regex(cells, regex))).cast(data_type)
    except pa.ArrowInvalid:  # such as February 30
        return pa.nulls(len(cells), data_type)


def _after_epoch(cells: pa.StringArray, unit_ns: int) -> pa.TimestampArray:
    if unit_ns not in _EPOCH_DIGITS_MAX:
        return pa.nulls(len(cells), _TIMES)
    counts = _parsed(cells, rf"^\d{{1,{_EPOCH_DIGITS_MAX[unit_ns]}}}$", pa.int64())
    return pc.multiply(counts, unit_ns // 1000).cast(_TIMES)


def _as_iso(cells: pa.StringArray, pattern: str) -> pa.StringArray:
    """Reorder the numbers of a pattern such as `%d.%m.%Y %H:%M`. Any other pattern gives only NULLs."""
    if not _NUMERIC_PATTERN.fullmatch(pattern):
        return pa.nulls(len(cells), pa.string())
    regex = re.sub(r"%([mdHMS])", r"(?P<\1>\\d\\d?)", pattern.replace(".", r"\.")).replace("%Y", f"(?P<Y>{_YEAR})")
    numbers = pc.extract_regex(cells, f"^{regex}$")
    parts = []
    for name, mark in _MARKS_BEFORE.items():
        if name in pattern:
            parts += [mark, pc.ascii_lpad(pc.struct_field(numbers, name), 2, "0")]
    return pc.binary_join_element_wise(*parts, "")


def _in_utc(local: pa.TimestampArray, zone: str | None) -> pa.TimestampArray:
    """Apply Python's rules of a zone, because Arrow's end in 2037. The day of a clock change gives NULL."""
    if zone is None:
        return local
    days = pc.floor_temporal(local, unit="day").dictionary_encode()
    offsets = [_steady_offset(day, zone) for day in days.dictionary.to_numpy().tolist()]
    return pc.subtract(local, pa.array(offsets, pa.duration("us")).take(days.indices))


@lru_cache(maxsize=16_384)
def _steady_offset(midnight: datetime, zone: str) -> timedelta | None:
    ends = (midnight, midnight + timedelta(days=1))
    offsets = {end.replace(tzinfo=ZoneInfo(zone), fold=fold).utcoffset() for end in ends for fold in (0, 1)}
    return offsets.pop() if len(offsets) == 1 else None
