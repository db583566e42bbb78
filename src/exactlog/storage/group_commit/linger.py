"""Delays a synced round until the current burst of requests has been read.

Requests arrive in bursts, because the responses of one round make many clients send their next request at the same
time. A round that started immediately would include only the first few. The rest would need another sync and another
write to the same partitions. A burst is over when several event loop iterations in a row bring no new append.
"""

import asyncio
from collections.abc import Callable

BURST_S_MAX = 0.005
"""The longest delay. It bounds the latency of the first request when new ones keep arriving."""

QUIET_TURNS = 3
"""The number of consecutive idle loop iterations that end a burst. An idle iteration takes 1 to 2 µs."""


class Linger:
    """Waits for event loop iterations in which no connection appends anything.

    Args:
        then: called at the end of the wait, from its own loop callback.

    Attributes:
        has_appended: set by the commit scheduler when it gets work for the next round.
        is_burst: whether the current wait has seen a second socket read, or follows a round that had work queued.
    """

    __slots__ = (
        "_deadline",
        "_is_reading",
        "_loop",
        "_on_quiet",
        "_reads",
        "_seen",
        "_turns_left",
        "has_appended",
        "is_burst",
    )

    def __init__(self, loop: asyncio.AbstractEventLoop, then: Callable[[], None]) -> None:
        self._loop = loop
        self._on_quiet = then
        self.has_appended = False
        self.is_burst = False
        self._is_reading = False
        self._reads = 0
        """The total number of socket reads that appended something."""
        self._seen = 0
        self._turns_left = 0
        self._deadline = 0.0

    def begin_read(self) -> None:
        """Mark the start of a socket read."""
        self._is_reading, self.has_appended = True, False

    def end_read(self) -> None:
        """Mark the end of a socket read."""
        self._is_reading = False
        self._reads += self.has_appended

    def wait(self) -> None:
        """Start waiting. A lone client waits for only one loop iteration."""
        self.is_burst = False
        self._wait(turns=1, seen=self._reads + self._is_reading)

    def wait_after_burst(self) -> None:
        """Start waiting just after a round has ended. The requests that its responses trigger are part of the burst."""
        self.is_burst = True
        self._wait(turns=QUIET_TURNS, seen=self._reads)

    def _wait(self, *, turns: int, seen: int) -> None:
        self._turns_left, self._seen, self._deadline = turns, seen, self._loop.time() + BURST_S_MAX
        self._loop.call_soon(self._check)

    def _check(self) -> None:
        if self._seen != self._reads:
            self._turns_left, self._seen, self.is_burst = QUIET_TURNS, self._reads, True
        else:
            self._turns_left -= 1
        # Overlapping waits share the counter, so it can go below zero.
        if self._turns_left > 0 and self._loop.time() < self._deadline:
            self._loop.call_soon(self._check)
        else:
            self._on_quiet()
