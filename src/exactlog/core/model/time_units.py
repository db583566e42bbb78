"""Recognizes a number that was meant as a time, but is not in milliseconds since 1970."""

import re
from typing import Final

RECENT_S: Final = range(1_100_000_000, 4_100_000_000)
"""The years 2004 to 2099 in seconds. As milliseconds, these numbers are in January and February 1970."""

_COMPACT_DATE: Final = re.compile(r"(19|20)[0-9]{2}(0[1-9]|1[0-2])[0-3][0-9]([0-9]{2}){0,3}")
_UNITS_PER_S: Final = {"seconds": 1, "microseconds": 10**6, "nanoseconds": 10**9}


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
