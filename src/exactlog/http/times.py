"""Parses the times in requests."""

import re
from typing import Final

from exactlog.core.text.quantities import TIME_HINT, time_in_ms
from exactlog.http.problems import invalid

_SHORT_NUMBER: Final = re.compile(r"[0-9]{1,12}")


def parse_time(name: str, text: str, *, now_ms: int) -> int:
    """Convert an API parameter to milliseconds since 1970."""
    hint = f"{TIME_HINT} In a URL, encode + as %2B."
    return time_in_ms(text, lambda reason: invalid(f"{name}={text} {reason}", hint), now_ms=now_ms)


def parse_typed_time(text: str, *, now_ms: int) -> int:
    """Convert a time from a form. A short number is rejected, because a person may mean a year."""
    if _SHORT_NUMBER.fullmatch(text.strip()):
        raise invalid(f"{text} is not a valid time", TIME_HINT)
    return time_in_ms(text, lambda reason: invalid(f"{text} {reason}", TIME_HINT), now_ms=now_ms)
