"""Callbacks that wait for a log to reach an offset or a version."""

import asyncio
from collections import deque
from collections.abc import Callable
from functools import partial

from exactlog.core.model.error_code import NO_ERROR, ErrorCode

WaitCallback = Callable[[ErrorCode], None]
"""Called once: with NONE when the point is reached, or with an error if it never will be."""

WaitFunction = Callable[[WaitCallback], None]
"""Registers a `WaitCallback`. `PartitionLog.when_committed` is an example."""


async def await_callback(wait: WaitFunction) -> ErrorCode:
    """Await a callback-style wait function, and return NONE or its error."""
    result: asyncio.Future[ErrorCode] = asyncio.get_running_loop().create_future()
    wait(partial(_set_result, result))
    return await result


def _set_result(result: asyncio.Future[ErrorCode], error: ErrorCode) -> None:
    if not result.done():  # The future is already done if the waiting task was cancelled.
        result.set_result(error)


class WaiterQueue:
    """A FIFO queue of callbacks. They must be added in non-decreasing order of the point that they wait for."""

    __slots__ = ("_queue",)

    def __init__(self) -> None:
        self._queue: deque[tuple[int, WaitCallback]] = deque()

    def __bool__(self) -> bool:
        return bool(self._queue)

    def add(self, point: int, callback: WaitCallback) -> None:
        self._queue.append((point, callback))

    def reach(self, point: int) -> None:
        """Call the callbacks that wait for this point or an earlier one."""
        queue = self._queue
        while queue and queue[0][0] <= point:
            queue.popleft()[1](NO_ERROR)

    def take_all(self) -> list[WaitCallback]:
        """Remove and return all callbacks."""
        callbacks = [callback for _, callback in self._queue]
        self._queue.clear()
        return callbacks
