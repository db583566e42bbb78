"""The clock of a test broker: real time, which only the test's explicit calls move."""

import ctypes
import threading
import time
from collections.abc import Callable

from exactlog.client.arguments import check_number
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TimestampMs
from exactlog.node.clock import SystemClock

_clock_gettime = ctypes.PyDLL(None).clock_gettime  # PyDLL keeps the GIL, which is cheaper for so short a call
_Timespec = ctypes.c_long * 2


class RealClock:
    """The time as the C library reports it, which is also librdkafka's. time-machine patches all of Python's ways."""

    def __init__(self) -> None:
        self.monotonic_ms = SystemClock().monotonic_ms

    def now_ms(self) -> TimestampMs:
        now = _Timespec()
        _clock_gettime(time.CLOCK_REALTIME, now)
        return TimestampMs(now[0] * 1000 + now[1] // 1_000_000)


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

    def advance_ms(self, duration_ms: float) -> None:
        """Move the clock forward. The work that becomes due, such as retention, is done when this returns.

        Raises:
            ValueError: the duration is negative.
        """
        if check_number("duration_ms", duration_ms) < 0:
            raise ValueError(f"the clock can only move forward, not by {duration_ms} ms")
        self._look()
        with self._moving:
            self._offset_ms += round(duration_ms)
        self._look()

    def _rewind(self) -> None:
        """Return to real time. No broker may be running, because its timers need a monotonic clock."""
        self._offset_ms = 0

    def now_ms(self) -> TimestampMs:
        """Return the wall-clock time in epoch milliseconds."""
        return TimestampMs(self._clock.now_ms() + self._offset_ms)

    def monotonic_ms(self) -> int:
        """Return a monotonic time in milliseconds."""
        return self._clock.monotonic_ms() + self._offset_ms
