"""The clock of a broker, which doubts a jump of the system clock until the jump has lasted.

The system time minus the elapsed time is an *offset* that is nearly constant, unless the system clock is set. The clock
keeps three offsets, which are normally equal:

- The *system* offset is the one that was measured last.
- The *followed* offset gives `now_ms`, and so the stored times. It takes over a jump after `FOLLOW_AFTER_MS`, and a
  jump ahead of up to `PAUSE_MS_MAX` immediately. That is how a virtual machine resumes: its elapsed time stood still.
- The *settled* offset takes it over after `SETTLE_AFTER_MS`.

While they differ, any of them may be right. So data expires only by the earliest, and a client's timestamp or token is
valid by any. The first reading is trusted, because nothing shows how long the broker was stopped.

A cluster's leader can check that reading. If it is far ahead of all its followers, data expires by the latest of them.
"""

from collections.abc import Callable
from typing import Final

from exactlog.core.deltalog.wrong_times import CLOCK_TOLERANCE_MS, SETTLE_AFTER_MS, is_ahead
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TimestampMs

FOLLOW_AFTER_MS: Final = 600_000
PAUSE_MS_MAX: Final = 60 * 24 * 3_600_000
_READING_SKEW_MS: Final = 1_000
"""How much two readings may differ that threads have taken at about the same time."""


class GuardedClock:
    """A `Clock` that any thread may read. Read it regularly, because a jump is timed from its first reading.

    Args:
        elapsed_ms: returns a monotonic time that continues while the machine sleeps.

    Attributes:
        is_settled: whether the three offsets agreed at the last reading.
        step_count: how often `now_ms` has followed a jump that shows earlier times to be wrong. A pause does not.
        before_step_ms: what `now_ms` would have returned when it last did so.
        doubted_until_ms: while `now_ms` ignores a jump, the time at which it will follow. Otherwise 0.
        resumed_at_ms: the times at which the first and the last pause ended, since the clock was last settled.
        followers_time_ms: returns the latest time among the followers of this broker, or None if there is none.
    """

    def __init__(self, system: Clock, elapsed_ms: Callable[[], int]) -> None:
        self._system = system
        self._elapsed_ms = elapsed_ms
        self._jumped_at_ms = elapsed_ms()
        self._system_offset: int = system.now_ms() - self._jumped_at_ms
        self._followed_offset = self._system_offset
        self._settled_offset = self._system_offset
        self.is_settled = True
        self.step_count = 0
        self.before_step_ms = 0
        self.doubted_until_ms = 0
        self.resumed_at_ms: list[int] = []
        self.followers_time_ms: Callable[[], int | None] = lambda: None
        self._has_stepped_back = False

    def now_ms(self) -> TimestampMs:
        """Return the system time or, during the first minutes of a doubted jump, the time without that jump."""
        system_ms = self._system.now_ms()
        elapsed_ms = self._elapsed_ms()
        offset = system_ms - elapsed_ms
        if self.is_settled and offset == self._settled_offset:
            return system_ms
        return TimestampMs(elapsed_ms + self._observe(offset, elapsed_ms))

    def monotonic_ms(self) -> int:
        """Return a monotonic time in milliseconds."""
        return self._system.monotonic_ms()

    def system_ms(self) -> int:
        """Return the system time, whether or not it is in doubt."""
        return self._system.now_ms()

    def other_times_ms(self) -> list[int]:
        """Return the system time and the settled time, or nothing if they agreed at the last reading."""
        if self.is_settled:
            return []
        elapsed_ms = self._elapsed_ms()
        return [elapsed_ms + self._system_offset, elapsed_ms + self._settled_offset]

    def _observe(self, offset: int, elapsed_ms: int) -> int:
        """Account for a measured offset, and return the one to follow."""
        # There is no lock. The start of a jump is written before its offset and read after it, so that another thread
        # never pairs a new jump with the start of an old one.
        if not _is_near(offset, self._system_offset):
            self._jumped_at_ms = elapsed_ms
            self._begin_jump(offset, elapsed_ms)
        self._system_offset = offset
        lasted_ms = elapsed_ms - self._jumped_at_ms
        is_settled = lasted_ms >= SETTLE_AFTER_MS or _is_near(offset, self._settled_offset)
        if _is_near(offset, self._followed_offset):
            self._follow(offset)
        elif is_settled or lasted_ms >= FOLLOW_AFTER_MS or self._may_be_pause(offset):
            self.before_step_ms = elapsed_ms + self._followed_offset
            self._has_stepped_back = offset < self._followed_offset
            self.step_count += 1  # before the doubt ends, or it would look cleared
            self._follow(offset)
        if is_settled:
            self._settled_offset = offset
        self.is_settled = is_settled
        return self._followed_offset

    def _begin_jump(self, offset: int, elapsed_ms: int) -> None:
        """Follow a pause, or doubt any other jump. A jump ahead that ends a doubt or a step back is a correction."""
        if self.is_settled:
            self.resumed_at_ms = []
            self._has_stepped_back = False
        self.is_settled = False
        if self._may_be_pause(offset) and not self.doubted_until_ms and not self._has_stepped_back:
            self.resumed_at_ms = [*self.resumed_at_ms[:1], elapsed_ms + offset - _READING_SKEW_MS]
            self._follow(offset)
        elif not _is_near(offset, self._followed_offset):
            self.doubted_until_ms = elapsed_ms + self._followed_offset + FOLLOW_AFTER_MS

    def _may_be_pause(self, offset: int) -> bool:
        # The offset jitters, which must not push a pause of exactly the limit over it.
        return CLOCK_TOLERANCE_MS < offset - self._followed_offset <= PAUSE_MS_MAX + _READING_SKEW_MS

    def _follow(self, offset: int) -> None:
        self._followed_offset = offset
        self.doubted_until_ms = 0


def _is_near(offset: int, other: int) -> bool:
    return abs(offset - other) <= CLOCK_TOLERANCE_MS


def is_test_clock(clock: Clock) -> bool:
    """Return whether a broker's clock was supplied by a test. Such a clock is never doubted."""
    return not isinstance(clock, GuardedClock)


def other_times_ms(clock: Clock) -> list[int]:
    """Return the times that may be right instead of the one that the caller has just read."""
    return clock.other_times_ms() if isinstance(clock, GuardedClock) else []


def possible_times_ms(clock: Clock) -> list[int]:
    """Return every time that may be the right one, beginning with `now_ms`."""
    return [clock.now_ms(), *other_times_ms(clock)]


def is_in_doubt(clock: Clock) -> bool:
    """Return whether the system clock has jumped, and has neither returned nor settled."""
    return len(possible_times_ms(clock)) > 1


def deletion_time_ms(clock: Clock) -> int:
    """Return the time by which stored data expires."""
    own_ms = min(possible_times_ms(clock))
    followers_ms = clock.followers_time_ms() if isinstance(clock, GuardedClock) else None
    return followers_ms if followers_ms is not None and is_ahead(own_ms, now_ms=followers_ms) else own_ms


def time_left_ms(clock: Clock, expires_ms: int) -> int:
    """Return the shortest time that may remain until a token expires, or 0 if it has certainly expired."""
    remaining = [expires_ms - time_ms for time_ms in possible_times_ms(clock) if time_ms < expires_ms]
    return min(remaining, default=0)
