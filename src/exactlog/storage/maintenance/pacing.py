"""Keeps a background thread from delaying commits.

A busy Python thread gives up the interpreter lock only after 5 ms, and a commit needs that lock several times. The
thread therefore works in slices that are much shorter than a commit, and sleeps between them.
"""

import time
from collections.abc import Callable
from typing import Final

Pause = Callable[[], None]
"""Called between two small steps of long work. It may sleep, or raise to abandon the work."""

_SLICE_S: Final = 0.000_25
_SLEEP_S: Final = 0.000_25


class AbandonedError(Exception):
    """The work is no longer wanted."""


class Pacer:
    """Limits a thread to short slices and to half of one processor.

    Args:
        is_abandoned: called on the working thread after each slice.
    """

    def __init__(self, is_abandoned: Callable[[], bool]) -> None:
        self._is_abandoned = is_abandoned
        self._slice_end = 0.0

    def pause(self) -> None:
        """Sleep if the slice is used up. Raise `AbandonedError` if the work should end."""
        if time.perf_counter() < self._slice_end:
            return
        time.sleep(_SLEEP_S)
        if self._is_abandoned():
            raise AbandonedError
        self._slice_end = time.perf_counter() + _SLICE_S


def no_pause() -> None:
    """Run at full speed."""
