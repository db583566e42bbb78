"""Exponential backoff for retries."""

from collections.abc import Iterator
from itertools import count
from typing import Final, NamedTuple

_DOUBLINGS_MAX: Final = 64  # keeps the power within a float after any number of failures


class Backoff(NamedTuple):
    """Pauses that double from `first` up to `longest`, in the caller's unit."""

    first: float
    longest: float

    def pause_after(self, failures: int) -> float:
        """Return the pause after this many consecutive failures, counted from 1."""
        doubled = self.first * 2.0 ** min(failures - 1, _DOUBLINGS_MAX)
        return min(doubled, self.longest)

    def pauses(self) -> Iterator[float]:
        """Yield the pause after each failure in turn."""
        return map(self.pause_after, count(1))
