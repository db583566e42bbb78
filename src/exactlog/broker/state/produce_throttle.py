"""Makes a leader's producers wait while the next group commit is full.

Only Produce requests wait, in the order of their arrival. A waiting request holds its connection, so TCP slows that
producer. Other connections are served as usual, which keeps consumers in their groups.
"""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Callable
from typing import Final

from exactlog.core.model.limits import THROTTLED_BYTES_MAX

_POLL_S: Final = 0.002


class ProduceThrottle:
    """The queue of waiting requests. Use it only on the event loop.

    Args:
        is_full: returns whether the next group commit has reached its size.
    """

    def __init__(self, is_full: Callable[[], bool]) -> None:
        self._is_full = is_full
        self._turn = asyncio.Lock()
        self._waiting_count = 0
        self._waiting_bytes = 0

    def must_wait(self) -> bool:
        return self._waiting_count > 0 or self._is_full()

    def is_overloaded(self) -> bool:
        """Return whether the waiting requests hold so much memory that one which finds no room must be rejected."""
        return self._waiting_bytes >= THROTTLED_BYTES_MAX and self._is_full()

    async def wait(self, size_bytes: int) -> None:
        """Wait for room. The caller must append before it suspends again, or the next request takes the same room."""
        self._waiting_count += 1
        self._waiting_bytes += size_bytes
        try:
            async with self._turn:
                while self._is_full():
                    await sleep(_POLL_S)
        finally:
            self._waiting_count -= 1
            self._waiting_bytes -= size_bytes
