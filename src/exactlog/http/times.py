"""Parses the times in requests."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from exactlog.http.problems import invalid

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def parse_time(name: str, text: str, *, is_utc_default: bool = False) -> int:
    """Convert the parameter `name` to milliseconds since 1970. It needs a time zone unless `is_utc_default`."""
    if re.fullmatch(r"[0-9]{1,18}", text):
        return int(text)
    try:
        time = datetime.fromisoformat(text)
        if is_utc_default and time.tzinfo is None:
            time = time.replace(tzinfo=UTC)
        return max(0, (time - _EPOCH) // timedelta(milliseconds=1))
    except (ValueError, TypeError) as error:  # TypeError: it has no time zone
        hint = "Write milliseconds since 1970, or a time such as 2026-11-27T10:00:00Z. Encode + as %2B."
        raise invalid(f"{name}={text} is not a time with a time zone", hint) from error
