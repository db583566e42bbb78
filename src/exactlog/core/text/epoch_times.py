"""Recognizes a number that was given as milliseconds since 1970, but is a time in another notation."""

import re
from typing import Final

_COMPACT_DATE: Final = re.compile(r"(19|20)[0-9]{2}(0[1-9]|1[0-2])[0-3][0-9]([0-9]{2}){0,3}")
_RECENT_S: Final = range(1_100_000_000, 4_100_000_000)  # the years 2004 to 2099
_UNITS_PER_S: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}


def other_notation(digits: str) -> str | None:
    """Name the notation that the digits are probably in, or return None if they are plausible as milliseconds.

    As milliseconds, these numbers are before 1977 or after 2600, and would silently select all records or none.
    """
    if _COMPACT_DATE.fullmatch(digits):
        return "a date without separators"
    units = (unit for unit, per_s in _UNITS_PER_S.items() if int(digits) // per_s in _RECENT_S)
    return next((f"{unit} since 1970" for unit in units), None)
