"""A broker-wide limit on the memory that is held for readers, from the disk read until it is freed.

It covers fetches, share fetches, and HTTP reads and streams. A request counts its records with a `Hold`, and a Kafka
connection counts the response from then on. When the budget is used up, a reader gets only its first batch, so that
every reader still makes progress.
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
        held_bytes: the sum of all holds.
    """

    def __init__(self, bytes_max: int, *, bytes_in_flight: Callable[[], int]) -> None:
        self.disk_slots = asyncio.Semaphore(_DISK_READS_MAX)
        self.prefetches = Prefetches()
        self.held_bytes = 0
        self._bytes_max = bytes_max
        self._bytes_in_flight = bytes_in_flight

    @property
    def used_bytes(self) -> int:
        return self._bytes_in_flight() + self.prefetches.size_bytes + self.held_bytes

    def clip(self, bytes_wanted: int) -> int:
        """Return how many of the wanted bytes may be read now, which is never negative."""
        return max(0, min(bytes_wanted, self._bytes_max - self.used_bytes))

    def may_prefetch(self, size: int) -> bool:
        """Return whether prefetches stay within a quarter of the budget, and leave half of it free.

        The difference is for the response that a prefetch follows, which still counts even if it is completely sent.
        """
        quarter = self._bytes_max // _PREFETCH_DIVISOR
        return self.prefetches.size_bytes + size <= quarter and self.used_bytes + size <= 2 * quarter


class Hold:
    """One request's part of the budget. Its owner must release it, however the request ends."""

    __slots__ = ("_budget", "_bytes_min", "_size_bytes")

    def __init__(self, budget: FetchBudget, *, bytes_min: int = 0) -> None:
        self._budget = budget
        self._bytes_min = bytes_min
        self._size_bytes = 0

    def clip(self, bytes_wanted: int) -> int:
        """Return how many of the wanted bytes may be added now. Even a full budget allows `bytes_min` in total."""
        return max(self._budget.clip(bytes_wanted), min(bytes_wanted, self._bytes_min - self._size_bytes))

    def add(self, size: int) -> None:
        self._size_bytes += size
        self._budget.held_bytes += size

    def reserve(self, bytes_wanted: int) -> int:
        """Add what `clip` allows, and return that size. A read in a thread cannot consult the budget itself."""
        size = self.clip(bytes_wanted)
        self.add(size)
        return size

    def release(self) -> None:
        self.add(-self._size_bytes)

    def release_after_task(self) -> None:
        """Release just before the callback of the task that is ending, which passes the records to the connection."""
        if self._size_bytes:
            asyncio.get_running_loop().call_soon(self.release)
