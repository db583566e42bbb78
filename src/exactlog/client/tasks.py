"""Helpers that wait for other tasks without swallowing the caller's cancellation."""

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar

Result = TypeVar("Result")


async def all_of(works: Iterable[Awaitable[Result]]) -> list[Result]:
    """Wait for all awaitables, then return their results in order or raise the first error.

    After an error, a plain `asyncio.gather` leaves the others running, and may raise it instead of a cancellation.
    """
    results = []
    for outcome in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def stop_task(task: asyncio.Task[None]) -> None:
    """Cancel a task, wait until it ends, and raise its error if it failed.

    The task is not awaited directly, because its `CancelledError` would look like a cancellation of the caller.
    """
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
