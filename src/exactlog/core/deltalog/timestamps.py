"""Delta log timestamps: RFC 3339 in UTC with milliseconds, such as `2025-11-07T18:15:02.883Z`.

Each instant has exactly one fixed-width form, so string order equals time order.
"""

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Final

from exactlog.core.model.errors import DecodeError, InvariantError
from exactlog.core.model.ids import TimestampMs

TIMESTAMP_MS_MAX: Final = TimestampMs(253_402_300_799_999)  # the last millisecond of the year 9999

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND: Final = timedelta(milliseconds=1)
_SHAPE: Final = re.compile(r"[0-9]{4}-[0-9]{2}-[0-9]{2}T[0-9]{2}:[0-9]{2}:[0-9]{2}\.[0-9]{3}Z")


def format_timestamp(timestamp_ms: TimestampMs) -> str:
    """Format a time given in milliseconds since 1970-01-01 UTC.

    Raises:
        InvariantError: the time is before 1970 or after 9999.
    """
    if not 0 <= timestamp_ms <= TIMESTAMP_MS_MAX:
        raise InvariantError(f"{timestamp_ms} ms is not an instant between 1970 and 9999")
    seconds, milliseconds = divmod(timestamp_ms, 1000)
    return f"{_format_seconds(seconds)}.{milliseconds:03d}Z"


@lru_cache(maxsize=256)  # The versions of one publication have the same time.
def parse_timestamp(text: str) -> TimestampMs:
    """Parse a timestamp into milliseconds since 1970-01-01 UTC.

    Raises:
        DecodeError: the text has another format, or the date does not exist or is before 1970.
    """
    if not _SHAPE.fullmatch(text):
        raise DecodeError(f"{text!r} is not a timestamp of the form 2025-11-07T18:15:02.883Z")
    try:
        instant = datetime.fromisoformat(text)
    except ValueError as error:
        raise DecodeError(f"{text!r} is not a timestamp: {error}") from error
    timestamp_ms = (instant - _EPOCH) // _MILLISECOND
    if timestamp_ms < 0:
        raise DecodeError(f"{text!r} is before 1970")
    return TimestampMs(timestamp_ms)


@lru_cache(maxsize=16)
def _format_seconds(seconds: int) -> str:
    # This part is slow, and it is cached because many commits share the same second.
    return (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")
