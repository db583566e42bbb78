"""Converts durations to and from milliseconds, and recognizes a time that is not in milliseconds since 1970."""

import re
from typing import Final

RECENT_S: Final = range(1_100_000_000, 4_100_000_000)
"""The years 2004 to 2099 in seconds. As milliseconds, these numbers are in January and February 1970."""
UNITS_MS: Final = {"ms": 1, "s": 1_000, "min": 60_000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

_DURATION_PART: Final = r"([0-9]{1,15})(ms|s|min|m|h|d)"
_COMPACT_DATE: Final = re.compile(r"(19|20)[0-9]{2}(0[1-9]|1[0-2])[0-3][0-9]([0-9]{2}){0,3}")
_UNITS_PER_S: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}


def duration_in_ms(text: str) -> int | None:
    """Convert a duration such as `90s` or `1h30m`. Return None for any other text."""
    if not re.fullmatch(f"({_DURATION_PART})+", text):
        return None
    return sum(int(count) * UNITS_MS[unit] for count, unit in re.findall(_DURATION_PART, text))


def reason_time_is_implausible(number: int) -> str | None:
    """Return a clause that names the number's likely notation, or None if it is plausible as milliseconds.

    As milliseconds, these numbers are before 1977 or after 2600, and would silently select all records or none.
    """
    if _COMPACT_DATE.fullmatch(str(number)):
        return "looks like a date without separators, but a number means milliseconds"
    for unit, per_s in _UNITS_PER_S.items():
        if number // per_s in RECENT_S:
            return f"looks like {unit} since 1970, but a number means milliseconds"
    return None


def format_duration(duration_ms: int) -> str:
    """Format a duration with its two largest units. Milliseconds appear only below one second."""
    if duration_ms < 0:
        return f"-{format_duration(-duration_ms)}"
    if duration_ms < UNITS_MS["s"]:
        return f"{duration_ms}ms"
    units = ("d", "h", "m", "s")
    counts = []
    for unit in units:
        count, duration_ms = divmod(duration_ms, UNITS_MS[unit])
        counts.append((count, unit))
    first = next(index for index, (count, _) in enumerate(counts) if count)
    return "".join(f"{count}{unit}" for count, unit in counts[first : first + 2] if count)
