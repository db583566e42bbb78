"""Lets a commit or a cleanup finish although its caller is cancelled.

A `finally` block is not enough. A cancellation can arrive in the middle of it, and anyio repeats its cancellation at
every `await`. So the work runs in a task of its own, and the caller raises the cancellation afterwards. It must raise
the same exception object, because anyio turns only its own into a timeout.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final

from exactlog.concurrency.held_tasks import as_future

CLOSE_GRACE_S: Final = 5.0
"""How long a cancelled close still waits for a server, or for the application's functions."""
END_GRACE_S: Final = 1.0
"""How long a cancelled block still waits for its commit or abort, if its handle can also complete that later."""

_RECANCEL_S: Final = 0.01
_MAY_HAVE_COMMITTED: Final = "The call was cancelled, but its write may have been committed."


def note_possible_commit(cancellation: BaseException) -> None:
    """Add a note, which the traceback of the caller's `TimeoutError` shows."""
    if _MAY_HAVE_COMMITTED not in getattr(cancellation, "__notes__", ()):
        cancellation.add_note(_MAY_HAVE_COMMITTED)


async def run_to_end[Result](
    work: Awaitable[Result], *, grace_s: float | None = None, after: BaseException | None = None
) -> Result:
    """Return the work's result. If the caller is cancelled, raise that only once the work has ended.

    Args:
        work: if it fails, its error becomes the cause of the cancellation.
        grace_s: this long after the cancellation, each remaining wait of the work is cancelled too. Work that waits for
            a server needs this limit, or an outage would defeat the caller's timeout.
        after: the exception that the work cleans up after. If it is a cancellation, the grace starts now.
    """
    task = as_future(work)
    earlier = after if isinstance(after, asyncio.CancelledError) else None
    cancellation = await wait_for_end(task, grace_s=grace_s, cancellation=earlier)
    if cancellation is None:
        return task.result()
    if not task.cancelled() and (error := task.exception()) is not None:
        raise cancellation from error
    raise cancellation


async def wait_for_end(
    task: asyncio.Future[Any],
    *,
    grace_s: float | None = None,
    on_cancel: Callable[[], None] = lambda: None,
    cancellation: asyncio.CancelledError | None = None,
) -> asyncio.CancelledError | None:
    """Wait until a task is done. Return the caller's last cancellation, if it had one. The caller must raise it."""
    cancellation = cancellation or await _wait(task, None)
    if cancellation is None:
        return None
    on_cancel()
    now = task.get_loop().time
    deadline = None if grace_s is None else now() + grace_s
    with _shielded_from_anyio():
        while not task.done():
            if deadline is not None and now() >= deadline:
                task.cancel()
                deadline = now() + _RECANCEL_S
            cancellation = await _wait(task, None if deadline is None else deadline - now()) or cancellation
    return cancellation


async def _wait(task: asyncio.Future[Any], timeout_s: float | None) -> asyncio.CancelledError | None:
    try:
        await asyncio.wait([task], timeout=timeout_s)
    except asyncio.CancelledError as cancellation:
        return cancellation
    return None


def _shielded_from_anyio() -> AbstractContextManager[object]:
    """Stop anyio from cancelling in every iteration of the event loop, which would keep a processor core busy."""
    scope = getattr(sys.modules.get("anyio"), "CancelScope", None)
    return nullcontext() if scope is None else scope(shield=True)
