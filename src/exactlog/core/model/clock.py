"""The clock interface. `core` never reads a clock, and the other layers receive one as an argument."""

from typing import Protocol

from exactlog.core.model.ids import TimestampMs


class Clock(Protocol):
    """A source of time. Tests pass a clock that they advance manually."""

    def now_ms(self) -> TimestampMs:
        """Return the wall-clock time in milliseconds since 1970-01-01 UTC."""

    def monotonic_ms(self) -> int:
        """Return a monotonic time in milliseconds since an arbitrary origin."""
