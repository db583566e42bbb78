"""Parses the times in requests."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from exactlog.core.config.definition import LONG_MAX
from exactlog.core.text.epoch_times import other_notation
from exactlog.http.problems import invalid

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_API_HINT: Final = "Write milliseconds since 1970, or a time such as 2026-11-27T10:00:00Z. Encode + as %2B."
_FORM_HINT: Final = "Write a time in UTC such as 2026-11-27 10:00, or milliseconds since 1970."


def parse_time(name: str, text: str) -> int:
    """Convert an API parameter to milliseconds since 1970. It is such a number, or a time with a time zone."""
    if re.fullmatch(r"[0-9]{1,19}", text):
        if (notation := other_notation(text)) is not None:
            raise invalid(f"{name}={text} looks like {notation}, but a number means milliseconds", _API_HINT)
        if int(text) > LONG_MAX:
            raise invalid(f"{name}={text} is too large for a time", _API_HINT)
        return int(text)
    try:
        return _milliseconds(datetime.fromisoformat(text))
    except (ValueError, TypeError) as error:  # TypeError: it has no time zone
        raise invalid(f"{name}={text} is not a time with a time zone", _API_HINT) from error


def parse_as_of(text: str) -> int:
    """Convert the parameter `as_of`. A short number passes, because the read fails and names the oldest version."""
    return int(text) if re.fullmatch(r"[0-9]{1,12}", text) else parse_time("as_of", text)


def parse_typed_time(text: str) -> int:
    """Convert a time from a form, where UTC is the default. A short number is rejected as ambiguous."""
    text = text.strip()
    if re.fullmatch(r"[0-9]{13}", text):
        return int(text)
    try:
        if re.match(r"[0-9]{4}-", text):
            time = datetime.fromisoformat(text)
            return _milliseconds(time.replace(tzinfo=time.tzinfo or UTC))
    except ValueError as error:
        raise invalid(f"{text} is not a time: {error}", _FORM_HINT) from error
    raise invalid(f"{text} is not a time", _FORM_HINT)


def _milliseconds(time: datetime) -> int:
    return max(0, (time - _EPOCH) // timedelta(milliseconds=1))
