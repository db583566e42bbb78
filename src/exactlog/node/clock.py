"""The real clock."""

from time import clock_gettime_ns, time_ns

from exactlog.client.host_process import MONOTONIC_CLOCK
from exactlog.core.model.ids import TimestampMs


class SystemClock:
    """Implements the core's `Clock` with the operating system's wall clock and monotonic clock."""

    def now_ms(self) -> TimestampMs:
        """Return the wall-clock time in milliseconds since the Unix epoch."""
        return time_ns() // 1_000_000  # type: ignore[return-value]  # hot path: avoid calling TimestampMs()

    def monotonic_ms(self) -> int:
        """Return a monotonic time in milliseconds."""
        return clock_gettime_ns(MONOTONIC_CLOCK) // 1_000_000
