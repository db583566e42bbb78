"""The set of batch numbers that a job has written, as run lengths.

The runs count down from the newest recorded number. They alternate between written and unwritten numbers, and begin
with written ones. With the newest number 9, the runs (2, 1, 3) say that 9 and 8 are written, 7 is not, and 6 to 4 are.
Nothing is known below the last run, so dropping runs from the end forgets the oldest numbers and keeps the rest true.
"""

from collections.abc import Sequence
from itertools import accumulate
from typing import Final

ONLY_NEWEST: Final = (1,)
"""The runs that apply if none are stored: the newest number is written, and the lower ones are unknown."""


def is_written(runs: Sequence[int], *, newest: int, version: int) -> bool | None:
    """Return whether a number was written, or None if the runs do not reach down to it."""
    if version > newest:
        return False
    index = _run_of(runs, newest - version)
    return None if index is None else index % 2 == 0


def with_version(runs: Sequence[int], *, newest: int, version: int, has_rows: bool) -> tuple[int, ...]:
    """Return the runs after a batch. They count down from the greater of `newest` and `version`."""
    lengths = [0, version - newest, *runs] if version > newest else list(runs)
    depth = max(0, newest - version)
    index = _run_of(lengths, depth)
    if has_rows and index is not None and index % 2 == 1:
        above = depth - sum(lengths[:index])
        below = lengths[index] - above - 1
        lengths[index : index + 1] = [above, 1, below]
    return _merged(lengths)


def _run_of(runs: Sequence[int], depth: int) -> int | None:
    """Return the index of the run that holds the number which is `depth` below the newest."""
    return next((index for index, end in enumerate(accumulate(runs)) if depth < end), None)


def _merged(lengths: Sequence[int]) -> tuple[int, ...]:
    """Drop the empty runs after the first, and join their neighbors."""
    merged = [0]
    for index, length in enumerate(lengths):
        if index % 2 == (len(merged) - 1) % 2:
            merged[-1] += length
        elif length:
            merged.append(length)
    return tuple(merged)
