"""Starts every task of this package. `tests/architecture/test_task_starts.py` rejects asyncio's own functions for that.

They have two traps:

- An event loop holds only a weak reference to a task. A task that waits for a stream is referred to by nothing else,
  so a garbage collection destroys it, and whoever waits for its result waits forever.
- With `asyncio.eager_task_factory`, a task begins inside `create_task`, and may even end there. Code such as
  `self._working = create_task(self._work())` then runs `_work` before the assignment.

The loop itself holds our tasks until they are done. A global set would keep those of an abandoned loop forever.
"""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Awaitable, Coroutine
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any


def start_task[Result](
    work: Coroutine[Any, Any, Result], *, name: str | None = None, loop: asyncio.AbstractEventLoop | None = None
) -> asyncio.Task[Result]:
    """Start a task that begins only after the caller has yielded to the loop, which is the running one by default."""
    loop = loop or asyncio.get_running_loop()
    if loop.get_task_factory() is None:
        return _held(loop.create_task(work, name=name))

    # The application's factory may trace tasks, so it applies. It may also wrap the eager one, which nothing shows.
    async def after_the_caller() -> Result:
        if is_being_created:
            await sleep(0)
        return await work

    is_being_created = True
    task = loop.create_task(after_the_caller(), name=name)
    is_being_created = False
    task.add_done_callback(lambda _: work.close())  # it may have been cancelled before it began
    return _held(task)


def as_future[Result](work: Awaitable[Result]) -> asyncio.Future[Result]:
    """Return a future or a task as it is, and start a task for any other awaitable."""
    if asyncio.isfuture(work):
        return work
    return start_task(work if asyncio.iscoroutine(work) else _awaited(work))


def submit_task[Result](work: Coroutine[Any, Any, Result], loop: asyncio.AbstractEventLoop) -> Future[Result]:
    """Start a task from any thread. Cancelling the returned future cancels the task."""
    outcome: Future[Result] = Future()

    def start() -> None:
        task = start_task(work, loop=loop)
        task.add_done_callback(partial(_pass_outcome, outcome))
        outcome.add_done_callback(partial(_pass_cancellation, task))

    loop.call_soon_threadsafe(start)
    return outcome


def _held[Result](task: asyncio.Task[Result]) -> asyncio.Task[Result]:
    tasks: set[asyncio.Task[Any]] = vars(task.get_loop()).setdefault("_exactlog_tasks", set())
    tasks.add(task)
    task.add_done_callback(tasks.discard)
    return task


def _pass_outcome[Result](outcome: Future[Result], task: asyncio.Task[Result]) -> None:
    if task.cancelled():
        outcome.cancel()
    if not outcome.set_running_or_notify_cancel():
        return
    if (error := task.exception()) is None:
        outcome.set_result(task.result())
    else:
        outcome.set_exception(error)


def _pass_cancellation[Result](task: asyncio.Task[Result], outcome: Future[Result]) -> None:
    if outcome.cancelled():
        with suppress(RuntimeError):  # the loop is closed, so the task runs no more
            task.get_loop().call_soon_threadsafe(task.cancel)


async def _awaited[Result](work: Awaitable[Result]) -> Result:
    return await work
