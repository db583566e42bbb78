"""The event loop on which `Processor.run` awaits an async handler. `run_async` uses its caller's loop instead."""

import asyncio
from collections.abc import Callable, Coroutine, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager, suppress
from functools import partial
from typing import Any, NoReturn

from exactlog.concurrency.handler_threads import handler_thread
from exactlog.concurrency.held_tasks import submit_task
from exactlog.core.model.errors import ConfigError

type RunCoroutine = Callable[[Coroutine[Any, Any, Any]], Any]
"""Runs a coroutine on the handlers' event loop, and returns its result."""
type SubmitCoroutine = Callable[[Coroutine[Any, Any, Any]], Future[Any]]
"""Runs a coroutine on the handlers' event loop."""


@contextmanager
def own_event_loop(*, is_concurrent: bool) -> Iterator[SubmitCoroutine]:
    """Provide an event loop for one run. Concurrent calls need one that keeps running during polls and commits."""
    if _has_running_loop():
        try:
            yield _reject
        except _BlockedLoop:
            raise ConfigError(
                "run() cannot call an async handler while it blocks an event loop",
                hint="Use `await processor.run_async()`.",
            ) from None
        return
    runner = asyncio.Runner(loop_factory=asyncio.new_event_loop)
    if is_concurrent:
        with _in_background(runner) as loop:
            yield partial(submit_task, loop=loop)
    else:
        with closing(runner):
            yield partial(_run_now, runner)


def _run_now(runner: asyncio.Runner, work: Coroutine[Any, Any, object]) -> Future[object]:
    """Run a coroutine to its end. One that a signal handler left suspended would write rows during its own retry."""
    loop = runner.get_loop()
    done: Future[object] = Future()
    try:
        done.set_result(loop.run_until_complete(work))
    except BaseException:
        for task in asyncio.all_tasks(loop):
            if task.get_coro() is work:
                task.cancel()
                loop.run_until_complete(asyncio.gather(task, return_exceptions=True))
        work.close()  # in case it never started
        raise
    return done


@contextmanager
def _in_background(runner: asyncio.Runner) -> Iterator[asyncio.AbstractEventLoop]:
    loop = runner.get_loop()
    ended = loop.create_future()

    def serve() -> None:
        with runner:
            while not ended.done():
                # An exit in a task interrupts the loop. The task passes it on to the run once the loop continues.
                with suppress(SystemExit, KeyboardInterrupt):
                    loop.run_until_complete(ended)

    thread = handler_thread(serve, name="exactlog-handlers")
    thread.start()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(ended.set_result, None)
        thread.join()


class _BlockedLoop(BaseException):
    """Ends a run. It is not an `Exception`, because the processor would take that for the failure of a record."""


def _reject(work: Coroutine[Any, Any, object]) -> NoReturn:
    work.close()
    raise _BlockedLoop


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True
