"""Ranges of stored times that a wrong clock has produced, and the searches by time that they make ambiguous.

A write with a wrong time happened at some moment between the right times before and after it. A search by time ends
between two neighbouring versions or cuts, so its result is right unless a wrong time is at or between those two.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple, TypeAlias

CLOCK_TOLERANCE_MS: Final = 60_000
"""Two times that differ by no more than this are taken to agree."""
SETTLE_AFTER_MS: Final = 3_600_000
"""A clock that has run this long without a jump counts as right."""
WRONG_RANGES_MAX: Final = 64

TimeRange: TypeAlias = tuple[int, int]
"""The first and the last millisecond."""


class Doubt(NamedTuple):
    """The stored times that are wrong if a jump of the system clock, which a broker has ignored, was a correction.

    Attributes:
        is_cleared: whether the system clock has returned, so that these times were right.
    """

    times: TimeRange
    is_cleared: bool = False


def resolve_doubt(stored: TimeRange | None, doubt: Doubt | None) -> tuple[TimeRange | None, list[TimeRange]]:
    """Return the range that a table or a backup must store as doubted now, and those to add to its wrong ones.

    A stored range counts as wrong unless this broker knows that doubt, because no one can clear it any more. Ranges
    are matched by overlap, because the members of a cluster notice one jump at slightly different times.
    """
    current = None if doubt is None or doubt.is_cleared else doubt.times
    if stored is None:
        return current, []
    joined = () if doubt is None else merge_ranges([stored, doubt.times])
    if len(joined) != 1:
        return current, [stored]
    return (None if current is None else joined[0]), []


def merge_ranges(ranges: Iterable[TimeRange]) -> tuple[TimeRange, ...]:
    """Sort ranges and join those that overlap. Beyond `WRONG_RANGES_MAX`, the oldest are joined too."""
    merged: list[TimeRange] = []
    for first_ms, last_ms in sorted(ranges):
        if merged and first_ms <= merged[-1][1]:
            merged[-1] = (merged[-1][0], max(last_ms, merged[-1][1]))
        else:
            merged.append((first_ms, last_ms))
    excess = len(merged) - WRONG_RANGES_MAX
    if excess > 0:
        merged[: excess + 1] = [(merged[0][0], merged[excess][1])]
    return tuple(merged)


def is_ahead(time_ms: int, *, now_ms: int) -> bool:
    """Return whether a stored time is further in the future than two right clocks can differ."""
    return time_ms > now_ms + CLOCK_TOLERANCE_MS


def is_ambiguous(wrong: Iterable[TimeRange], *, before_ms: int, after_ms: int | None, now_ms: int | None) -> bool:
    """Return whether a search by time may have ended at the wrong place.

    Args:
        wrong: the ranges that a broker has recorded.
        before_ms: the last stored time that is not after the requested one, or 0.
        after_ms: the next stored time, if there is one.
        now_ms: the reader's time, which reveals a future time that no broker has recorded yet. None skips that check.
    """
    if after_ms is None:
        after_ms = before_ms
    elif now_ms is not None and is_ahead(after_ms, now_ms=now_ms):
        return True
    return any(first_ms <= after_ms and before_ms <= last_ms for first_ms, last_ms in wrong)
