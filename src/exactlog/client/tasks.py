"""Waiting for other tasks without losing one's own cancellation."""

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar

Result = TypeVar("Result")


async def all_of(works: Iterable[Awaitable[Result]]) -> list[Result]:
    """Their results, in order; the first error is raised when all have ended.

    A plain `asyncio.gather` leaves the others running behind an error, and may raise it in place of a cancellation.
    """
    results = []
    for outcome in await asyncio.gather(*works, return_exceptions=True):
        if isinstance(outcome, BaseException):
            raise outcome
        results.append(outcome)
    return results


async def stop_task(task: asyncio.Task[None]) -> None:
    """Cancel a task and wait for its end; what it has failed with, if anything, is raised.

    The task is not awaited itself: its `CancelledError` could not be told from one that is meant for the caller.
    """
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
