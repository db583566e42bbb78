"""Parses the numbers, durations and times that users write in commands, URLs, forms and Spark options."""

import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from typing import Final

from exactlog.core.model.ids import TimestampMs
from exactlog.core.model.time_units import duration_in_ms, reason_time_is_implausible

TIME_HINT: Final = "Use a time such as 2026-11-27T10:00:00Z (UTC by default) or -1h30m, or milliseconds since 1970."

_SIZE: Final = re.compile(r"([0-9]{1,19})(?:\.([0-9]{1,9}))? ?(?:([kmgt])(i?)b?|b)", re.IGNORECASE | re.ASCII)
_UNIT_WORDS: Final = {"millisecond": "ms", "second": "s", "minute": "m", "hour": "h", "day": "d"}
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def whole_number(text: str) -> int | None:
    """Convert ASCII digits to a number below 2^63. Return None for any other text."""
    if re.fullmatch(r"[0-9]{1,19}", text) and int(text) < 2**63:
        return int(text)
    return None


def setting_in_units(name: str, text: str) -> str:
    """Convert a duration such as `1d` or `1 day`, or a size such as `10G` or `1.5 GiB`, to a setting's number.

    The end of the setting's name gives its unit. Any other text is returned unchanged, for the broker to validate.
    """
    plain = re.sub(r"(?<=[0-9]),(?=[0-9]{3}(?![0-9]))", "", text.strip()) if name.endswith(".ms") else text.strip()
    if name in {"retention.ms", "retention.bytes"} and plain.lower() == "no limit":
        return "-1"
    short = re.sub(f"(?i)({'|'.join(_UNIT_WORDS)})s?", lambda word: _UNIT_WORDS.get(word[1].lower(), word[0]), plain)
    short = re.sub("(?<=[0-9]) (?=[a-z])|(?<=[a-z]) (?=[0-9])", "", short)
    if name.endswith(".ms") and (duration_ms := duration_in_ms(short)) is not None:
        return str(duration_ms)
    if name.endswith(".bytes") and (size := _SIZE.fullmatch(plain)):
        whole, fraction, prefix, is_binary = size.groups("")
        exponent = " kmgt".index(prefix.lower() or " ")
        return str(int(whole + fraction) * (1024 if is_binary else 1000) ** exponent // 10 ** len(fraction))
    return text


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
        if (reason := reason_time_is_implausible(number)) is not None:
            raise reject(reason)
        return TimestampMs(number)
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        raise reject("is not a time in ISO 8601 or in milliseconds since 1970") from None
    return TimestampMs(max(0, (instant.replace(tzinfo=instant.tzinfo or UTC) - _EPOCH) // timedelta(milliseconds=1)))


def zoneless_time(text: str) -> datetime | None:
    """Return the time if `time_in_ms` would have to assume its zone, and otherwise None."""
    text = text.strip().removeprefix("@")
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        return None
    return instant if instant.tzinfo is None and not text.isdigit() else None


def format_size(value: float) -> str:
    """Format a number of bytes in binary units."""
    for exponent, unit in ((40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")):
        if value >= 2**exponent:
            return f"{value / 2**exponent:.1f} {unit}"
    return f"{value:.0f} B"
