"""Runs the `apply` function of a blocking write in the caller's thread.

On the event loop, a function that waits for the engine's lock would deadlock with a flush that marks under that lock.
"""

import asyncio
import threading
from collections.abc import Awaitable, Callable, Coroutine
from concurrent.futures import Future
from contextvars import Context, copy_context
from copy import copy
from typing import Any

from exactlog.concurrency.blocking_loop import BlockingLoop
from exactlog.wal.applier import check_apply, continued_in, remaining_work


class BlockingApply[Result]:
    """One blocking write with a function."""

    def __init__(self, loop: BlockingLoop, apply: Callable[[Result], object]) -> None:
        check_apply(apply)
        self._loop = loop
        self._apply = apply
        self._context = copy_context()
        self._turn: Future[tuple[Context, Result]] = Future()
        self._applied: Future[Exception | Awaitable[object] | None] = Future()
        self._applied.set_running_or_notify_cancel()
        self._has_started = False
        self._exit: BaseException | None = None

    def write(self, write: Callable[..., Coroutine[Any, Any, Result]]) -> Result:
        """Run `write(apply=...)` on the loop, and call the function here when its turn comes."""
        return self._loop.guard.call(self._write, write)

    def _write(self, write: Callable[..., Coroutine[Any, Any, Result]]) -> Result:
        woken = threading.Event()
        self._turn.add_done_callback(lambda _: woken.set())
        writing = None
        try:
            writing = self._loop.submit(write(apply=self._on_turn))
            writing.add_done_callback(lambda _: woken.set())
            woken.wait()
            if self._turn.done():
                self._call()
                if self._applied.result() is None:
                    return self._turn.result()[1]  # this saves a switch to the loop's thread and back
            return writing.result()
        except BaseException:
            if writing is not None:
                writing.cancel()
            if not self._has_started:  # after an interrupt or an unknown outcome, the write may still be stored
                self._turn.add_done_callback(lambda _: threading.Thread(target=self._call, daemon=True).start())
            elif not self._applied.done():  # the region would wait for it forever
                self._applied.set_result(InterruptedError("the function's caller was interrupted"))
            if self._exit is not None:
                raise self._exit from None
            raise

    async def _on_turn(self, result: Result) -> None:
        self._turn.set_result((continued_in(self._context), result))
        rest = await asyncio.wrap_future(self._applied)
        if isinstance(rest, Exception):
            raise rest
        if rest is not None:
            try:
                await rest
            except (SystemExit, KeyboardInterrupt) as error:  # it is meant for the caller's thread
                self._exit = error
                raise InterruptedError("the function did not return") from error

    def _call(self) -> None:
        """Call the function, and pass its error, or its remaining work, to the loop."""
        context, result = self._turn.result()
        rest: Exception | Awaitable[object] | None = InterruptedError("the function did not return")
        result = copy(result)
        try:
            self._has_started = True
            returned = context.run(self._apply, result)
            rest = remaining_work(returned)
        except Exception as error:  # noqa: BLE001  the write raises it as the cause of its error
            rest = error
        finally:
            self._applied.set_result(rest)
