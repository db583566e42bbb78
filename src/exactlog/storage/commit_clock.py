"""The clock that stamps group commits, versions and the outcomes of transactions."""

from exactlog.core.model.clock import Clock


class CommitClock:
    """The wall clock, except that it stays at its latest value while the wall clock is behind that.

    Timeouts and retention must use the wall clock itself, because they would never expire on a clock that has stopped.
    """

    def __init__(self, clock: Clock, latest_ms: int = 0) -> None:
        self._clock = clock
        self.latest_ms = latest_ms

    def now_ms(self) -> int:
        """Return a time that is not before any earlier result."""
        return self.advance_to(self._clock.now_ms())

    def advance_to(self, time_ms: int) -> int:
        """Account for a time that is stored in the log, and return the latest one. Any thread may call this."""
        if time_ms > self.latest_ms:  # noqa: PLR1730  a call of max() would let another thread run in between
            self.latest_ms = time_ms
        return self.latest_ms
