"""When the loop has read all that is there to read for now: the moment to start a round that is synced.

Requests come in bursts: the answers of one round have many clients send their next requests at once. A round that
starts as soon as it can takes the first few of them along, and the rest wait for another one, with another sync and
another write to each of the same partitions. Turns of the loop in which nothing more comes tell that a burst is over.
"""

import asyncio
from collections.abc import Callable

BURST_S_MAX = 0.005
"""A round starts then, though more is coming: who is in it already must not wait for ever."""

QUIET_TURNS = 3
"""Of the loop, one after the other, end a burst; a bare one takes 1 to 2 µs."""


class Linger:
    """Waits for turns of the loop in which no connection brings something for a round.

    Args:
        loop: whose turns.
        then: called at that moment, in a turn of its own.

    Attributes:
        has_appended: set by whoever has something for the next round.
    """

    __slots__ = ("_deadline", "_is_reading", "_loop", "_on_quiet", "_reads", "_seen", "_turns_left", "has_appended")

    def __init__(self, loop: asyncio.AbstractEventLoop, then: Callable[[], None]) -> None:
        self._loop = loop
        self._on_quiet = then
        self.has_appended = False
        self._is_reading = False
        self._reads = 0
        """How many reads from sockets have brought something, ever."""
        self._seen = 0
        self._turns_left = 0
        self._deadline = 0.0

    def begin_read(self) -> None:
        """What is appended from here on came in one read from a socket."""
        self._is_reading, self.has_appended = True, False

    def end_read(self) -> None:
        """That read has been handled."""
        self._is_reading = False
        self._reads += self.has_appended

    def wait(self) -> None:
        """Waits from here on; who appends alone waits for no more than the next turn."""
        self._wait(turns=1, seen=self._reads + self._is_reading)

    def wait_after_burst(self) -> None:
        """The same, when answers are about to leave: what they bring about is part of the burst."""
        self._wait(turns=QUIET_TURNS, seen=self._reads)

    def _wait(self, *, turns: int, seen: int) -> None:
        self._turns_left, self._seen, self._deadline = turns, seen, self._loop.time() + BURST_S_MAX
        self._loop.call_soon(self._check)

    def _check(self) -> None:
        if self._seen != self._reads:
            self._turns_left, self._seen = QUIET_TURNS, self._reads
        else:
            self._turns_left -= 1
        if self._turns_left > 0 and self._loop.time() < self._deadline:  # two waits may count the same turns
            self._loop.call_soon(self._check)
        else:
            self._on_quiet()
