"""Work that is cancelled at a chosen turn of the event loop, for tests that try every turn."""

import asyncio

PATIENCE_S = 30


async def cancel_after(task: asyncio.Task[object], turns: int) -> bool:
    """Cancel a task after so many turns, and see that it ends as cancelled. False where it was done before."""
    for _ in range(turns):
        await asyncio.sleep(0)
    if not task.cancel():
        task.result()
        return False
    await asyncio.wait([task], timeout=PATIENCE_S)
    assert task.cancelled(), f"cancelled after {turns} turns, and now {task}"
    return True
