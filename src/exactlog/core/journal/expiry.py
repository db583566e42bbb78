"""Computes the UTC date on which a journal expires.

Each append replaces the time to live of the previous one, and an append without one clears it. The date is the append's
timestamp plus that duration, so it does not depend on when or where the append is replicated. kafka-journal uses the
replication time and the JVM's time zone, which can differ between nodes.

The date only lets a store find the journals. One is purged no earlier than the exact time, `ends_at_ms`.
"""

from datetime import UTC, date, datetime, timedelta
from typing import Final

from msgspec import Struct

from exactlog.core.journal.errors import JournalInputError

DAY_MS: Final = 86_400_000
_NS_PER_MS: Final = 1_000_000
_NS_MAX: Final = 2**63 - 1
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class ExpireAfter(Struct, frozen=True, order=True):
    """How long after its last append a journal may be purged, in nanoseconds as in kafka-journal."""

    ns: int

    def __post_init__(self) -> None:
        if not -_NS_MAX <= self.ns <= _NS_MAX:
            raise JournalInputError(f"a time to live of {self.ns} ns is too long", hint="the limit is 292 years")

    @classmethod
    def of_ms(cls, ms: int) -> ExpireAfter:
        """Create a duration from milliseconds."""
        return cls(ms * _NS_PER_MS)


class Expiry(Struct, frozen=True):
    """A time to live and the UTC date on which it ends."""

    after: ExpireAfter
    on: date


def expiry_of(expire_after: ExpireAfter | None, *, timestamp_ms: int) -> Expiry | None:
    """Return the expiry that an append with this timestamp and time to live sets, or None if it sets none."""
    if expire_after is None:
        return None
    try:
        # Round down, so that one nanosecond before midnight stays on the earlier day.
        ends = _EPOCH + timedelta(milliseconds=timestamp_ms) + timedelta(microseconds=expire_after.ns // 1_000)
    except OverflowError:
        return Expiry(expire_after, date.max if expire_after.ns > 0 else date.min)
    return Expiry(expire_after, ends.date())


def end_of_day_ms(day: date) -> int:
    """Return the last millisecond of a UTC day, in epoch milliseconds."""
    return ((day - _EPOCH.date()).days + 1) * DAY_MS - 1


def day_of(timestamp_ms: int) -> date:
    """Return the UTC day of a time in epoch milliseconds."""
    return _EPOCH.date() + timedelta(days=timestamp_ms // DAY_MS)


def ends_at_ms(expire_after: ExpireAfter, *, timestamp_ms: int) -> int:
    """Return the millisecond in which the time to live of an append with this timestamp ends."""
    return timestamp_ms + expire_after.ns // _NS_PER_MS
