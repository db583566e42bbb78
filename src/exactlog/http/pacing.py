"""Shares the event loop between long scans and the broker's other clients."""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Callable
from time import perf_counter
from typing import Final

from exactlog.core.model.steps import Steps
from exactlog.http.limits import SEARCHES_MAX

_SLICE_S: Final = 0.0002
_REST_S: Final = 0.001
_BUSY_S: Final = 0.5  # the broker counts as busy for this long after a write


class Pacer:
    """Runs the scans of one server in short slices.

    Yielding after each slice is not enough, because a commit takes several turns of the loop and would wait for a slice
    in each. While clients are writing, a slice is therefore followed by a rest. The scans rest one after another, so
    their share of the loop does not grow with their number.

    Attributes:
        slots: a scan holds one of these, which limits the memory of all scans.
    """

    def __init__(self, count_writes: Callable[[], int]) -> None:
        self.slots = asyncio.Semaphore(SEARCHES_MAX)
        self._count_writes = count_writes
        self._writes = count_writes()
        self._busy_until = self._slice_end = 0.0
        self._resting = asyncio.Lock()

    async def pause(self) -> None:
        """Give way if the current slice is over. The broker's state may change meanwhile."""
        now = perf_counter()
        if now < self._slice_end:
            return
        if (writes := self._count_writes()) != self._writes:
            self._writes, self._busy_until = writes, now + _BUSY_S
        async with self._resting:
            await sleep(_REST_S if now < self._busy_until else 0)
        self._slice_end = perf_counter() + _SLICE_S

    async def run[T](self, steps: Steps[T]) -> T:
        """Run steps that do not handle the errors of their functions."""
        result = None
        try:
            while True:
                step, result = steps.send(result), None
                if step is None:
                    await self.pause()
                else:
                    result = await asyncio.to_thread(step)
        except StopIteration as finished:
            value: T = finished.value
            return value
