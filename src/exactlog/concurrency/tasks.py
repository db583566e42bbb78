"""Helpers that wait for other tasks without swallowing the caller's cancellation."""

import asyncio
from collections.abc import Awaitable, Iterable

from exactlog.concurrency.cancellation import CLOSE_GRACE_S, run_to_end, wait_for_end
from exactlog.concurrency.held_tasks import as_future


async def all_of[Result](works: Iterable[Awaitable[Result]]) -> list[Result]:
    """Wait for all awaitables, then return their results in order or raise the first error.

    After an error, a plain `asyncio.gather` leaves the others running, and may raise it instead of a cancellation.
    """
    tasks = [as_future(work) for work in works]
    await outcomes_of(tasks)
    return [task.result() for task in tasks]  # a result may itself be an exception


async def outcomes_of[Result](works: Iterable[Awaitable[Result]]) -> list[Result | BaseException]:
    """Wait for all awaitables, and return their results and errors in order. A cancellation cancels them too.

    A cancelled `asyncio.gather` can raise a new `CancelledError`, which anyio does not turn into its timeout.
    """
    tasks = [as_future(work) for work in works]
    gathered = asyncio.gather(*tasks, return_exceptions=True)
    try:
        if tasks:
            await asyncio.wait(tasks)
    except asyncio.CancelledError as cancellation:
        for task in tasks:
            task.cancel()
        await run_to_end(gathered, grace_s=CLOSE_GRACE_S, after=cancellation)
        raise
    return await gathered


async def stop_task(task: asyncio.Task[object]) -> None:
    """Cancel a task, wait until it ends, and raise its error if it failed.

    The task is not awaited directly, because its `CancelledError` would look like a cancellation of the caller.
    If the caller is cancelled, the task still gets some time for its cleanup.
    """
    task.cancel()
    cancellation = await wait_for_end(task, grace_s=CLOSE_GRACE_S)
    error = None if task.cancelled() else task.exception()
    if cancellation is not None:
        raise cancellation from error
    if error is not None:
        raise error
