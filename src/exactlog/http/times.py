"""Parses the times in requests."""

import re
from typing import Final

from exactlog.core.text.quantities import time_in_ms
from exactlog.http.problems import invalid

_SHORT_NUMBER: Final = re.compile(r"[0-9]{1,12}")
_API_HINT: Final = "Write milliseconds since 1970, or a time such as 2026-11-27T10:00:00Z. Encode + as %2B."
_FORM_HINT: Final = "Write a time in UTC such as 2026-11-27 10:00, or milliseconds since 1970."


def parse_time(name: str, text: str) -> int:
    """Convert an API parameter to milliseconds since 1970. It is such a number, or a time with a time zone."""
    return time_in_ms(text, lambda reason: invalid(f"{name}={text} {reason}", _API_HINT), needs_zone=True)


def parse_as_of(text: str) -> int:
    """Convert the parameter `as_of`. A short number passes, because the read fails and names the oldest version."""
    return int(text) if _SHORT_NUMBER.fullmatch(text) else parse_time("as_of", text)


def parse_typed_time(text: str) -> int:
    """Convert a time from a form, where UTC is the default. A short number is rejected as ambiguous."""
    text = text.strip()
    if _SHORT_NUMBER.fullmatch(text):
        raise invalid(f"{text} is not a valid time", _FORM_HINT)
    return time_in_ms(text, lambda reason: invalid(f"{text} {reason}", _FORM_HINT))
