"""Ending a task that runs beside its owner."""

import asyncio


async def stop_task(task: asyncio.Task[None]) -> None:
    """Cancel a task and wait for its end; what it has failed with, if anything, is raised.

    The task is not awaited itself: its `CancelledError` could not be told from one that is meant for the caller.
    """
    task.cancel()
    await asyncio.wait([task])
    if not task.cancelled():
        task.result()
