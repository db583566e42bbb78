"""A cheap timeout for a long series of mostly short waits."""

import asyncio
from types import TracebackType


class Watchdog:
    """Works like `asyncio.timeout` around each of many consecutive `with` blocks, but uses one timer for all.

    A fetch returns thousands of records, and a timer per record would cost as much as decoding it. The time between two
    blocks is not measured. A block that takes too long is cancelled and raises `TimeoutError`.
    """

    def __init__(self, limit_ms: int) -> None:
        self._limit_s = limit_ms / 1000
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._task: asyncio.Task[object] | None = None
        self._due_at = 0.0
        self._cancellations = 0
        self._has_expired = False

    def __enter__(self) -> None:
        self._task = task = asyncio.current_task(self._loop)
        self._cancellations = 0 if task is None else task.cancelling()
        self._has_expired = False
        self._due_at = self._loop.time() + self._limit_s
        if self._timer is None:
            self._timer = self._loop.call_at(self._due_at, self._check)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, _: TracebackType | None) -> None:
        task, self._task = self._task, None
        if task is not None and self._has_expired:
            is_cancelled_by_others = task.uncancel() > self._cancellations
            if kind is asyncio.CancelledError and not is_cancelled_by_others:
                raise TimeoutError from error

    def close(self) -> None:
        """Cancel the timer. Call it after the last block."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _check(self) -> None:
        self._timer = None
        if self._task is None:
            return
        if self._loop.time() < self._due_at:  # the timer was set for an earlier block
            self._timer = self._loop.call_at(self._due_at, self._check)
        else:
            self._has_expired = True
            self._task.cancel()
