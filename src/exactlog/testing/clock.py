"""A clock a test can move forward."""

import threading
from collections.abc import Callable

from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TimestampMs


class MovableClock:
    """Real time plus an offset that a test can increase, from any thread.

    Moving the clock fires the broker's timers: delayed requests complete, silent group members are expelled, and each
    periodic job that is due runs once.

    Args:
        clock: the source of real time.
        look: runs everything that is due. It is called before a move, so that earlier events get the earlier time, and
            again after the move.
    """

    def __init__(self, clock: Clock, *, look: Callable[[], None] = lambda: None) -> None:
        self._clock = clock
        self._look = look
        self._offset_ms = 0
        self._moving = threading.Lock()

    def advance_ms(self, duration_ms: int) -> None:
        """Move the clock forward. Timers that become due have fired when this returns.

        Raises:
            ValueError: the duration is negative.
        """
        if duration_ms < 0:
            raise ValueError(f"the clock can only move forward, not by {duration_ms} ms")
        self._look()
        with self._moving:
            self._offset_ms += duration_ms
        self._look()

    def now_ms(self) -> TimestampMs:
        """Return the wall-clock time in epoch milliseconds."""
        return TimestampMs(self._clock.now_ms() + self._offset_ms)

    def monotonic_ms(self) -> int:
        """Return a monotonic time in milliseconds."""
        return self._clock.monotonic_ms() + self._offset_ms
