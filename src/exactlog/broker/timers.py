"""Keyed timers on the broker's clock. Each key has one deadline, which can be reset or cancelled.

They use the injected `Clock`, not the event loop's, so a test can advance the clock and call `fire_due` to fire them.
"""

import asyncio
import heapq
import logging
from collections.abc import Callable, Hashable
from itertools import count
from typing import Final

from exactlog.core.model.clock import Clock

_logger = logging.getLogger(__name__)

_STALE_ENTRIES_LEAST: Final = 64  # the heap is rebuilt when stale entries outnumber live ones by this many


class Timers:
    """The timers of one broker. Use them only on its event loop."""

    def __init__(self, loop: asyncio.AbstractEventLoop, clock: Clock) -> None:
        self._loop = loop
        self._clock = clock
        self._due: dict[Hashable, tuple[int, int, Callable[[], None]]] = {}
        self._heap: list[tuple[int, int]] = []
        # The keys of the live entries, by number. In the heap, a cancelled key would keep its request in memory.
        self._keys: dict[int, Hashable] = {}
        self._numbers = count()
        self._wake: asyncio.TimerHandle | None = None
        self._wake_ms = 0
        self._is_stopped = False

    def set(self, key: Hashable, delay_ms: int, callback: Callable[[], None]) -> None:
        """Call `callback` once after `delay_ms`, replacing any timer with the same key."""
        due_ms = self._clock.monotonic_ms() + max(0, delay_ms)
        number = next(self._numbers)
        self.cancel(key)
        self._keys[number] = key
        self._due[key] = due_ms, number, callback
        if len(self._heap) > 2 * len(self._due) + _STALE_ENTRIES_LEAST:
            self._heap = [(due, number) for due, number, _ in self._due.values()]
            heapq.heapify(self._heap)
        else:
            heapq.heappush(self._heap, (due_ms, number))
        self._wake_by(due_ms)

    def cancel(self, key: Hashable) -> None:
        """Cancel a timer if it is set."""
        entry = self._due.pop(key, None)
        if entry is not None:
            del self._keys[entry[1]]

    def fire_due(self) -> None:
        """Fire all timers that are due. Call this after advancing the clock."""
        if self._is_stopped:
            return
        self._cancel_wake()
        now_ms = self._clock.monotonic_ms()
        while self._heap and self._heap[0][0] <= now_ms:
            _, number = heapq.heappop(self._heap)
            if number in self._keys:
                key = self._keys.pop(number)
                self._fire(key, self._due.pop(key)[2])
        while self._heap and self._heap[0][1] not in self._keys:
            heapq.heappop(self._heap)
        if self._heap:
            self._wake_by(self._heap[0][0])

    def fire_early(self, kind: type) -> None:
        """Make the timers whose keys have this type due now."""
        for key, (_, _, callback) in list(self._due.items()):
            if isinstance(key, kind):
                self.set(key, 0, callback)

    def stop(self) -> None:
        """Cancel all timers permanently."""
        self._is_stopped = True
        self._cancel_wake()
        self._due.clear()
        self._keys.clear()
        self._heap.clear()

    def _fire(self, key: Hashable, callback: Callable[[], None]) -> None:
        try:
            callback()
        except Exception:  # the other timers must still fire
            _logger.exception("the callback of timer %s failed", key)

    def _wake_by(self, due_ms: int) -> None:
        if self._is_stopped or (self._wake is not None and self._wake_ms <= due_ms):
            return
        self._cancel_wake()
        self._wake_ms = due_ms
        delay_ms = max(0, due_ms - self._clock.monotonic_ms())
        self._wake = self._loop.call_later(delay_ms / 1000, self.fire_due)

    def _cancel_wake(self) -> None:
        if self._wake is not None:
            self._wake.cancel()
            self._wake = None
