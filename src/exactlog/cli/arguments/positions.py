"""Parses positions in a topic (`--from`, `--to`) and points in its history (`--as-of`)."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final

from msgspec import Struct

from exactlog.cli.errors import InvalidUsageError
from exactlog.cli.formats.durations import is_duration, parse_duration_ms
from exactlog.core.model.ids import DeltaVersion, Offset, TimestampMs
from exactlog.core.text.epoch_times import other_notation

OFFSET_MAX: Final = 2**63 - 1

_DIGITS: Final = re.compile(r"[0-9]{1,19}")
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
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
    """Parse `start`, `end`, an offset, or `@TIME` (for example `@-1h`, one hour ago).

    Raises:
        InvalidUsageError: the text has none of these forms.
    """
    if text in {"start", "end"}:
        return Start() if text == "start" else End()
    if text.startswith("@"):
        return AtTime(_parse_time(text[1:], text, now_ms=now_ms))
    return AtOffset(
        Offset(_parse_number(text, f"{text!r} is not a valid position", "Use start, end, an offset or @TIME."))
    )


def parse_start(text: str, *, now_ms: TimestampMs) -> Position | Last:
    """Parse a position, or `-N` for the last N records. Raises `InvalidUsageError`."""
    if text.startswith("-"):
        return Last(_parse_number(text[1:], f"{text!r} is not a valid position", "Use -N for the last N records."))
    return parse_position(text, now_ms=now_ms)


def parse_as_of(text: str) -> AsOfVersion | AsOfTime:
    """Parse a delta version number or an RFC 3339 timestamp.

    Raises:
        InvalidUsageError: the text is neither.
    """
    if _DIGITS.fullmatch(text):
        return AsOfVersion(DeltaVersion(int(text)))
    timestamp_ms = _parse_instant(text)
    if timestamp_ms is None:
        raise InvalidUsageError(
            f"{text!r} is not a version number or a timestamp", hint="Examples: 17, 2026-11-27T10:00:00Z."
        )
    return AsOfTime(timestamp_ms)


def parse_time(text: str, *, now_ms: TimestampMs) -> TimestampMs:
    """Parse a time that needs no `@`, because its option takes nothing else. Raises `InvalidUsageError`."""
    return _parse_time(text.removeprefix("@"), text, now_ms=now_ms)


def _parse_time(time: str, text: str, *, now_ms: TimestampMs) -> TimestampMs:
    if time.startswith("-") and is_duration(time[1:]):
        return TimestampMs(max(0, now_ms - parse_duration_ms(time[1:])))
    if time.isascii() and time.isdigit():
        number = _parse_number(time, f"{text!r} is not a valid time", _TIME_HINT)
        if (notation := other_notation(time)) is not None:
            raise InvalidUsageError(f"{text!r} looks like {notation}, but a number means milliseconds", hint=_TIME_HINT)
        return TimestampMs(number)
    timestamp_ms = _parse_instant(time)
    if timestamp_ms is None:
        raise InvalidUsageError(f"{text!r} is not a valid time", hint=_TIME_HINT)
    return timestamp_ms


def _parse_instant(text: str) -> TimestampMs | None:
    """Parse an RFC 3339 timestamp (UTC if it has no zone). Return None if it is invalid or before 1970."""
    try:
        instant = datetime.fromisoformat(text)
    except ValueError:
        return None
    aware = instant if instant.tzinfo is not None else instant.replace(tzinfo=UTC)
    timestamp_ms = (aware - _EPOCH) // timedelta(milliseconds=1)
    return TimestampMs(timestamp_ms) if timestamp_ms >= 0 else None


def _parse_number(text: str, fault: str, hint: str) -> int:
    if not _DIGITS.fullmatch(text) or int(text) > OFFSET_MAX:
        raise InvalidUsageError(fault, hint=hint)
    return int(text)
