"""Parses durations such as 250ms, 90s and 1h30m."""

import re
from typing import Final

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.model.time_units import duration_in_ms, format_duration

_SECONDS: Final = re.compile(r"[0-9]{1,9}(\.[0-9]+)?")
_TIMEOUT_MS_MAX: Final = 24 * 86_400_000  # requests carry it as a 32-bit number


def parse_duration_ms(text: str) -> int:
    """Parse a duration into milliseconds.

    Raises:
        InvalidUsageError: the text is not a duration.
    """
    duration_ms = duration_in_ms(text)
    if duration_ms is None:
        raise InvalidUsageError(f"{text!r} is not a valid duration", hint="Examples: 500ms, 90s, 1h30m.")
    return duration_ms


def parse_timeout_ms(text: str) -> int:
    """Parse a duration or a number of seconds. Raises `InvalidUsageError`."""
    timeout_ms = round(1000 * float(text)) if _SECONDS.fullmatch(text) else parse_duration_ms(text)
    if not 0 < timeout_ms <= _TIMEOUT_MS_MAX:
        raise InvalidUsageError(f"--timeout must be from 1ms to {format_duration(_TIMEOUT_MS_MAX)}, not {text}")
    return timeout_ms
