"""A broker-wide limit on fetched bytes that have not been written to a socket yet.

It stops slow consumers from exhausting the broker's memory. When the budget is used up, a fetch returns only its first
batch, so that every consumer still makes progress.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from exactlog.broker.state.prefetches import Prefetches

_DISK_READS_MAX: Final = 3  # the event loop has at least five threads, and producers need some
_PREFETCH_DIVISOR: Final = 4


class FetchBudget:
    """Enforces `fetch.bytes.in.flight.max`.

    Attributes:
        disk_slots: a fetch holds one while a thread reads from the disk for it.
        prefetches: they count as bytes in flight.
    """

    def __init__(self, bytes_max: int, *, bytes_in_flight: Callable[[], int]) -> None:
        self.disk_slots = asyncio.Semaphore(_DISK_READS_MAX)
        self.prefetches = Prefetches()
        self._bytes_max = bytes_max
        self._bytes_in_flight = bytes_in_flight

    def clip(self, bytes_wanted: int) -> int:
        """Return how many of the wanted bytes may be read now, which is never negative."""
        return max(0, min(bytes_wanted, self._bytes_max - self._bytes_in_flight() - self.prefetches.size_bytes))

    def may_prefetch(self, size: int) -> bool:
        """Return whether a prefetch leaves three quarters of the budget to the records that were requested."""
        return self._bytes_in_flight() + self.prefetches.size_bytes + size <= self._bytes_max // _PREFETCH_DIVISOR
