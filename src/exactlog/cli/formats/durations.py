"""Parses and formats durations such as 250ms, 90s and 1h30m."""

import re
from typing import Final

from exactlog.cli.errors import InvalidUsageError
from exactlog.core.model.time_units import UNITS_MS, duration_in_ms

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
