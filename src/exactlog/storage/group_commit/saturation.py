"""Detects that requests queue for the broker's processor.

The event loop and the I/O thread share the interpreter lock, so together they can use about one core. A full core is
not enough, because a broker at a quarter of its highest rate already fills it with many small rounds. As the
load rises, the rounds grow instead. So a saturated broker has both a full core and much work for each round.

Only the time of those two threads counts, because that of the process would include the host of an embedded broker.
"""

from collections.abc import Callable
from typing import Final

SATURATED_CORES: Final = 0.75
"""At full load, the two threads still wait for syncs and for the lock, so they never reach a whole core."""
SATURATED_ROUND_S: Final = 0.004
"""The processor time from one round to the next, which is about what a request waits for other requests."""
WINDOW_S: Final = 0.25
"""The shortest time that is measured. It is longer than one burst of requests."""


class SaturationMeter:
    """Compares processor time with the elapsed time and with the number of rounds.

    Args:
        processor_s: returns the processor time that the two threads have used so far.
    """

    def __init__(self, processor_s: Callable[[], float], *, now_s: float) -> None:
        self._processor_s = processor_s
        self._began_s = now_s
        self._total_s = processor_s()
        self._rounds = 0
        self._is_saturated = False

    def count_round(self) -> None:
        self._rounds += 1

    def is_saturated(self, *, now_s: float) -> bool:
        """Return the result of the latest window. A window ends at the first call after `WINDOW_S`."""
        elapsed_s = now_s - self._began_s
        if elapsed_s >= WINDOW_S:
            used_s = self._processor_s() - self._total_s
            self._is_saturated = used_s >= SATURATED_CORES * elapsed_s and used_s >= SATURATED_ROUND_S * self._rounds
            self._began_s = now_s
            self._total_s += used_s
            self._rounds = 0
        return self._is_saturated
