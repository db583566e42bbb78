"""The broker's time of each group commit, as ranges of one partition's offsets.

A version stores the times of its records. Until it is published, they are in the commit journal or in `commit.times`.
"""

from collections.abc import Iterable, Sequence
from typing import TypeAlias

TimedRange: TypeAlias = tuple[int, int, int]
"""The first offset, the exclusive end offset, and the time in milliseconds since 1970."""


def clip_times(ranges: Iterable[TimedRange], start_offset: int, end_offset: int) -> list[TimedRange]:
    """Return the parts of the ranges that are between two offsets."""
    if start_offset >= end_offset:
        return []
    return [
        (max(start, start_offset), min(end, end_offset), time_ms)
        for start, end, time_ms in ranges
        if end > start_offset and start < end_offset
    ]


def resolve_times(ranges: Iterable[TimedRange], start_offset: int, end_offset: int) -> list[TimedRange]:
    """Turn recorded ranges, in any order, into consecutive ones with rising times that begin at `start_offset`.

    A failed or lost group commit leaves a range whose offsets are used again, so the later time wins. Offsets without
    a range get the next time. The result ends before `end_offset` if the last offsets have no range.
    """
    resolved: list[TimedRange] = []
    for start, end, time_ms in sorted(clip_times(ranges, start_offset, end_offset), key=_time_then_start):
        if resolved and resolved[-1][2] == time_ms:
            first, last_end, _ = resolved[-1]
            resolved[-1] = (first, max(last_end, end), time_ms)
            continue
        while resolved and resolved[-1][0] >= start:
            resolved.pop()
        boundary = start_offset
        if resolved:
            first, last_end, last_ms = resolved[-1]
            boundary = min(last_end, start)
            resolved[-1] = (first, boundary, last_ms)
        resolved.append((boundary, end, time_ms))
    return resolved


def pack_times(ranges: Iterable[TimedRange]) -> tuple[int, ...]:
    """Encode consecutive ranges for a commit: each end offset and time, as differences from the previous pair."""
    packed: list[int] = []
    previous_end = 0
    previous_ms = 0
    for _, end, time_ms in ranges:
        packed += (end - previous_end, time_ms - previous_ms)
        previous_end = end
        previous_ms = time_ms
    return tuple(packed)


def unpack_times(packed: Sequence[int], start_offset: int) -> list[TimedRange]:
    """Decode the result of `pack_times`, for a version whose records begin at `start_offset`."""
    ranges: list[TimedRange] = []
    end = 0
    time_ms = 0
    for offsets, elapsed_ms in zip(packed[::2], packed[1::2], strict=True):
        end += offsets
        time_ms += elapsed_ms
        ranges.append((start_offset, end, time_ms))
        start_offset = end
    return ranges


def _time_then_start(timed: TimedRange) -> tuple[int, int]:
    return timed[2], timed[0]
