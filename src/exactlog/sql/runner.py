"""Runs handlers and blocking database calls for a caller on an event loop."""

import asyncio
import inspect
from collections.abc import Awaitable, Callable
from typing import Protocol

from exactlog.concurrency.held_tasks import start_task, submit_task
from exactlog.concurrency.thread_pool import SerialThread
from exactlog.core.journal.errors import JournalError


class HandlerRunner(Protocol):
    """Runs blocking code, one function at a time. `HandlerThread` describes the methods."""

    async def run[Result](self, work: Callable[[], Result]) -> Result: ...
    def finish(self, result: object) -> None: ...
    async def close(self, last: Callable[[], object]) -> None: ...


class HandlerThread:
    """The thread in which handlers and database calls run, so that they do not delay the group's heartbeats."""

    def __init__(self, name: str) -> None:
        self._loop = asyncio.get_running_loop()
        self._executor = SerialThread(f"exactlog-{name}")

    async def run[Result](self, work: Callable[[], Result]) -> Result:
        """Return the result of a function that runs in the thread."""
        return await self._loop.run_in_executor(self._executor, contained, work)

    def finish(self, result: object) -> None:
        """From the thread, complete a handler's call: run the result of an async handler on the event loop."""
        if result is not None and inspect.isawaitable(result):
            submit_task(_awaited(result), self._loop).result()

    async def close(self, last: Callable[[], object] = lambda: None) -> None:
        """Run a last function after the pending ones, and end the thread."""
        try:
            await asyncio.shield(start_task(self.run(last)))
        finally:
            self._executor.shutdown(wait=False)


def contained[Result](work: Callable[[], Result]) -> Result:
    """Call a function that runs handlers. An exit would end the event loop, so it becomes the cause of an error."""
    try:
        return work()
    except (SystemExit, KeyboardInterrupt) as error:
        raise JournalError(f"a handler raised {error!r}", hint="call stop() instead") from error


async def _awaited(result: Awaitable[object]) -> None:
    await result
