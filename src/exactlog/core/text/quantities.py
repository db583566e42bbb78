"""Parses the numbers, durations and times that users write in commands, URLs, forms and Spark options."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from exactlog.core.model.ids import TimestampMs

UNITS_MS: Final = {"ms": 1, "s": 1_000, "min": 60_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
TIME_HINT: Final = "Use a time such as 2026-11-27T10:00:00Z (UTC by default) or -1h30m, or milliseconds since 1970."

_DURATION_PART: Final = r"([0-9]{1,15})(ms|s|min|m|h|d)"
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_COMPACT_DATE: Final = re.compile(r"(19|20)[0-9]{2}(0[1-9]|1[0-2])[0-3][0-9]([0-9]{2}){0,3}")
_RECENT_S: Final = range(1_100_000_000, 4_100_000_000)  # the years 2004 to 2099
_UNITS_PER_S: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}


def whole_number(text: str) -> int | None:
    """Convert ASCII digits to a number below 2^63. Return None for any other text."""
    if re.fullmatch(r"[0-9]{1,19}", text) and int(text) < 2**63:
        return int(text)
    return None


def duration_in_ms(text: str) -> int | None:
    """Convert a duration such as `90s` or `1h30m`. Return None for any other text."""
    if not re.fullmatch(f"({_DURATION_PART})+", text):
        return None
    return sum(int(count) * UNITS_MS[unit] for count, unit in re.findall(_DURATION_PART, text))


def relative_time_in_ms(text: str) -> int | None:
    """Return how long ago a time such as `-1h` or `@-1h` is. Return None for any other text."""
    text = text.strip().removeprefix("@")
    return duration_in_ms(text[1:]) if text.startswith("-") else None


def time_in_ms(text: str, reject: Callable[[str], Exception], *, now_ms: int) -> TimestampMs:
    """Convert milliseconds since 1970, an ISO 8601 time (in UTC by default), or a relative time such as `-1h30m`.

    Each form may start with `@`. A time before 1970 gives 0.

    Args:
        reject: creates the error to raise from a reason, such as "looks like seconds since 1970".
    """
    if (ago_ms := relative_time_in_ms(text)) is not None:
        return TimestampMs(max(0, now_ms - ago_ms))
    text = text.strip().removeprefix("@")
    if (number := whole_number(text)) is not None:
        if (notation := _other_notation(number)) is not None:
            raise reject(f"looks like {notation}, but a number means milliseconds")
        return TimestampMs(number)
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        raise reject("is not a time in ISO 8601 or in milliseconds since 1970") from None
    if instant.tzinfo is None:
        instant = instant.replace(tzinfo=UTC)
    return TimestampMs(max(0, (instant - _EPOCH) // timedelta(milliseconds=1)))


def _other_notation(number: int) -> str | None:
    """Name the notation that a time is probably in, or return None if it is plausible as milliseconds.

    As milliseconds, these numbers are before 1977 or after 2600, and would silently select all records or none.
    """
    if _COMPACT_DATE.fullmatch(str(number)):
        return "a date without separators"
    units = (unit for unit, per_s in _UNITS_PER_S.items() if number // per_s in _RECENT_S)
    return next((f"{unit} since 1970" for unit in units), None)
