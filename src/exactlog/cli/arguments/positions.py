"""Parses positions in a topic (`--from`, `--to`) and points in its history (`--as-of`)."""

import time
from typing import Final

from msgspec import Struct

from exactlog.cli.errors import InvalidUsageError
from exactlog.client.doubtful_arguments import warn_of_missing_zones
from exactlog.core.model.ids import DeltaVersion, Offset, TimestampMs
from exactlog.core.text.quantities import time_in_ms, whole_number

_EPOCH_MS: Final = range(10**12, 10**13)  # the years 2001 to 2286; no table has that many versions
_TIME_HINT: Final = (
    "Use a relative time (@-1h30m), RFC 3339 (@2026-11-27T10:00:00Z) or epoch milliseconds (@1795773600000)."
)


class Start(Struct, frozen=True):
    """The log start offset."""


class End(Struct, frozen=True):
    """The offset after the last record."""


class AtOffset(Struct, frozen=True):
    """An explicit offset."""

    offset: Offset


class AtTime(Struct, frozen=True):
    """The first record with this timestamp or a later one."""

    timestamp_ms: TimestampMs


class Last(Struct, frozen=True):
    """The last `count` records of each partition."""

    count: int


class AsOfVersion(Struct, frozen=True):
    """The table at a delta version."""

    version: DeltaVersion


class AsOfTime(Struct, frozen=True):
    """The table at a point in time."""

    timestamp_ms: TimestampMs


Position = Start | End | AtOffset | AtTime


def parse_position(text: str, *, now_ms: TimestampMs) -> Position:
    """Parse `start` or `earliest`, `end` or `latest`, an offset, or `@TIME` (for example `@-1h`, one hour ago).

    Raises:
        InvalidUsageError: the text has none of these forms.
    """
    if text in {"start", "earliest", "beginning"}:
        return Start()
    if text in {"end", "latest"}:
        return End()
    if text.startswith("@"):
        return AtTime(parse_time(text, now_ms=now_ms))
    return AtOffset(Offset(_parse_number(text, text, "Use start, end, an offset or @TIME.")))


def parse_start(text: str, *, now_ms: TimestampMs) -> Position | Last:
    """Parse a position, or `-N` for the last N records. Raises `InvalidUsageError`."""
    if text.startswith("-"):
        return Last(_parse_number(text[1:], text, "Use -N for the last N records."))
    return parse_position(text, now_ms=now_ms)


def parse_as_of(text: str) -> AsOfVersion | AsOfTime:
    """Parse a delta version or a time. A number is a time after `@`, or with 13 digits. Raises `InvalidUsageError`."""
    if (version := whole_number(text)) is not None and version not in _EPOCH_MS:
        return AsOfVersion(DeltaVersion(version))
    return AsOfTime(parse_time(text, now_ms=TimestampMs(time.time_ns() // 1_000_000)))


def parse_time(text: str, *, now_ms: TimestampMs) -> TimestampMs:
    """Parse a time, which may be relative and may start with `@`. Raises `InvalidUsageError`."""
    warn_of_missing_zones(time=text)
    return time_in_ms(text, lambda reason: InvalidUsageError(f"{text!r} {reason}", hint=_TIME_HINT), now_ms=now_ms)


def _parse_number(digits: str, position: str, hint: str) -> int:
    number = whole_number(digits)
    if number is None:
        raise InvalidUsageError(f"{position!r} is not a valid position", hint=hint)
    return number
