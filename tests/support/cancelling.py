"""Cancel a task at a chosen event loop iteration, for tests that try every iteration."""

import asyncio

PATIENCE_S = 30


async def cancel_after(task: asyncio.Task[object], turns: int) -> bool:
    """Cancel a task after `turns` iterations and assert that it ends as cancelled. Return False if it was done."""
    for _ in range(turns):
        await asyncio.sleep(0)
    if not task.cancel():
        task.result()
        return False
    await asyncio.wait([task], timeout=PATIENCE_S)
    assert task.cancelled(), f"cancelled after {turns} turns, and now {task}"
    return True
