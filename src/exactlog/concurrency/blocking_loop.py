"""An event loop in a background thread, and helpers that give async objects a blocking API."""

import asyncio
import inspect
import os
import threading
from asyncio.tasks import sleep
from collections.abc import AsyncIterator, Callable, Coroutine, Generator, Iterator
from concurrent.futures import CancelledError, Future
from contextlib import AbstractAsyncContextManager, contextmanager, suppress
from functools import partial, wraps
from typing import Any, Concatenate, Final, NoReturn

from exactlog.concurrency.finalizers import safe_in_finalizer
from exactlog.concurrency.handler_threads import handler_thread
from exactlog.concurrency.held_tasks import start_task, submit_task
from exactlog.concurrency.host_process import RealTimeLoop, isolate_event_loop
from exactlog.concurrency.interrupts import CloseGuard
from exactlog.concurrency.thread_pool import ThreadPool, works_for
from exactlog.core.model.errors import ExactlogError

Cleanup = Callable[[], Coroutine[Any, Any, object]]

ITEMS_AT_A_TIME: Final = 100
"""How many items of an async iterator are passed between the threads at a time."""


class ForkedError(ExactlogError):
    """A forked child used a handle whose event loop or threads run only in the parent."""

    code = "forked"


class BlockingLoop:
    """A thread that runs an event loop. Any thread may submit work to it.

    Args:
        name: the thread's name.
        closed: creates the error for work that is submitted after `close`.
        new_loop: creates the event loop.
        on_close: closes the handle's async objects. `close` runs it once, before it cancels the remaining tasks.
        runs_handlers: whether the loop calls an application's handlers, whose own threads must not become daemons.

    Attributes:
        guard: guards a call that the loop's tasks may wait for, so that a `close` inside that call cannot deadlock.
        is_closing: whether `close` has begun.
    """

    def __init__(
        self,
        name: str,
        *,
        closed: Callable[[], Exception],
        new_loop: Callable[[], asyncio.AbstractEventLoop] = RealTimeLoop,
        on_close: Cleanup | None = None,
        runs_handlers: bool = False,
    ) -> None:
        # The loop passes through these states in order, and each one sets a field:
        #
        #   open        It accepts work.
        #   closing     `is_closing`: a thread has called `close`, and has queued the shutdown behind the earlier work.
        #   cleaning    `_shutdown`: that task runs `on_close`. The loop still accepts work.
        #   closed      `_is_closed`: it rejects new work, and cancels the remaining tasks.
        #   ended       The thread has ended. One `close` raises `_shutdown_error`, if the shutdown failed.
        self.guard = CloseGuard()
        self.is_closing = False
        self.owner: object = None
        """The handle that uses the loop. The thread keeps it from being garbage collected while open, even at exit."""
        self._closed = closed
        self._pid = os.getpid()
        self._on_close = on_close
        self._is_closed = False
        self._shutdown: asyncio.Task[None] | None = None
        self._shutdown_error: BaseException | None = None
        self._submitting = threading.RLock()  # reentrant, because a finalizer may submit work
        self._cleanups: set[Cleanup] = set()
        """The cleanups of open iterators and blocks. They keep the async objects out of a garbage collection, in which
        asyncio would close each nested async generator at the same time as the cleanup does."""
        self._loop = new_loop()
        self._loop.set_default_executor(ThreadPool(thread_name_prefix="asyncio"))
        if runs_handlers:
            self._thread = handler_thread(self._run, name=name)
        else:
            self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        isolate_event_loop()
        while self._shutdown is None or not self._shutdown.done():
            # An exit in a callback interrupts the loop. Its task passes it to the caller once the loop continues.
            with suppress(SystemExit, KeyboardInterrupt):
                self._loop.run_forever()
        self._shutdown_error = self._shutdown.exception()
        self._loop.close()

    @property
    def is_inherited(self) -> bool:
        """Whether this process is a fork of the one that started the thread.

        A child must not touch the loop: the thread does not survive a fork, and the sockets still belong to the parent.
        """
        return os.getpid() != self._pid

    def check_process(self) -> None:
        """Raise `ForkedError` in a forked child. Call it before taking a lock that the parent may have held."""
        if self.is_inherited:
            raise ForkedError(
                f"this handle ({self._thread.name}) was opened in process {self._pid} and cannot be used in its "
                f"forked child {os.getpid()}",
                hint="open a new handle after the fork, for example in gunicorn's post_fork hook or on Celery's "
                "worker_process_init signal",
            )

    def submit[Result](self, work: Coroutine[Any, Any, Result]) -> Future[Result]:
        """Schedule a coroutine without waiting for it. Coroutines start in the order of submission."""
        future = self._if_open(submit_task, work, self._loop)
        if future is None:
            work.close()
            self._reject()
        return future

    def call_soon(self, callback: Callable[[], object]) -> None:
        """Schedule a function on the loop. This is cheaper than `submit`, but reports no result."""
        if self._if_open(self._loop.call_soon_threadsafe, callback) is None:
            self._reject()

    def _if_open[Result](self, schedule: Callable[..., Result], *arguments: object) -> Result | None:
        """Call a function that gives the loop work. Return None instead if the loop would never finish that work."""
        return None if self.is_inherited else self.guard.call(self._schedule, schedule, arguments)

    def _schedule[Result](self, schedule: Callable[..., Result], arguments: tuple[object, ...]) -> Result | None:
        with self._submitting:
            return None if self._is_closed else schedule(*arguments)

    def _reject(self) -> NoReturn:
        self.check_process()
        raise self._closed()

    def wait[Result](self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine and return its result. If the caller is interrupted, cancel it and wait until it ends."""
        if threading.current_thread() is self._thread:
            work.close()
            raise self._own_thread_error()
        # A plain lock wakes the caller much faster than a concurrent future would.
        done, finished = threading.Lock(), list[asyncio.Future[Result]]()
        done.acquire()

        def finish(task: asyncio.Future[Result]) -> None:
            finished.append(task)
            done.release()

        try:
            self.call_soon(lambda: start_task(work, loop=self._loop).add_done_callback(finish))
            done.acquire()
        except BaseException:
            if not finished:  # it may have started during `call_soon`
                self._withdraw(work)
            raise
        if finished[0].cancelled():
            raise CancelledError("the call was cancelled, or its handle was closed; it may have had its effect")
        return finished.pop().result()

    def _withdraw(self, work: Coroutine[Any, Any, object]) -> None:
        cancelling = self._if_open(lambda: submit_task(_cancel(work), self._loop))
        if cancelling is not None:
            with suppress(CancelledError):  # a close cancels the work too
                cancelling.result()
        elif inspect.getcoroutinestate(work) == inspect.CORO_CREATED:
            work.close()

    def iterate[Item](self, items: AsyncIterator[Item], *, items_at_a_time: int = ITEMS_AT_A_TIME) -> Generator[Item]:
        """Yield the items of an async iterator, and close it when the caller stops iterating.

        Items are read ahead, but an error is raised only after the items before it have been yielded.
        """
        cleanup = partial(_close, items)
        self._cleanups.add(cleanup)
        try:
            error = None
            while error is None:
                batch, error = self.wait(_next_items(items, items_at_a_time))
                yield from batch
            if not isinstance(error, StopAsyncIteration):
                raise error
        finally:
            self._cleanups.discard(cleanup)
            self._clean_up(cleanup)

    @contextmanager
    def within[Item](self, block: AbstractAsyncContextManager[Item]) -> Iterator[Item]:
        """Use an async context manager as a blocking one.

        In a forked child the exit handler never runs: an exception propagates, and a normal exit raises `ForkedError`.
        """
        entered: list[Item] = []
        cleanup = partial(_exit, block, entered, GeneratorExit())
        try:
            self._cleanups.add(cleanup)
            yield self.wait(_enter(block, entered))
            self.wait(_exit(block, entered, None))
        except GeneratorExit:  # the block is in a generator that was closed or abandoned
            self._clean_up(cleanup)
            raise
        except BaseException as error:  # from the body, or an interrupt just after the entry or before the exit
            if not entered or self.is_inherited or self._is_closed or not self.wait(_exit(block, entered, error)):
                raise
        finally:
            self._cleanups.discard(cleanup)

    @safe_in_finalizer
    def _clean_up(self, cleanup: Cleanup) -> None:
        """End an async iterator or block, unless it belongs to the parent process or has ended with the loop."""
        try:
            self.wait(cleanup())
        except Exception:
            if not self.is_inherited and not self._is_closed:  # another thread may close the loop during the wait
                raise

    def _own_thread_error(self) -> RuntimeError:
        return RuntimeError(
            f"a blocking method was called in its handle's own thread ({self._thread.name}), where it would wait "
            "forever; move the call out of the callback, generator or finalizer that runs there"
        )

    def cancel_all(self) -> None:
        """Cancel all tasks on the loop and wait until they end. Do nothing in a forked child."""
        if not self.is_inherited:
            self.wait(cancel_other_tasks())

    @safe_in_finalizer
    def close(self) -> None:
        """Run `on_close`, cancel all tasks and stop the thread. Do nothing in a forked child.

        The loop's own thread does all of that, so no interrupt can leave it half done. Each call waits for the end,
        unless it comes from a callback that the loop is waiting for.
        """
        if not self.is_inherited:
            self.guard.close(self._close)

    def _close(self) -> None:
        self.is_closing = True
        self._if_open(self._loop.call_soon_threadsafe, self._begin_shutdown)
        if threading.current_thread() is self._thread or works_for(self._loop):
            return
        self._thread.join()
        error, self._shutdown_error = self._shutdown_error, None
        if error is not None:
            raise error

    def _begin_shutdown(self) -> None:
        if self._shutdown is None:
            self._shutdown = start_task(self._shut_down(), loop=self._loop)
            self._shutdown.add_done_callback(lambda _: self._loop.stop())

    async def _shut_down(self) -> None:
        try:
            if self._on_close is not None:
                await self._on_close()
        finally:
            with self._submitting:  # work that came after the cancellation would never end, and its caller would hang
                self._is_closed = True
            await sleep(0)  # the work that was already accepted becomes tasks
            await cancel_other_tasks()
            await self._loop.shutdown_asyncgens()


class BlockingWrapper[Original]:
    """Base class for blocking wrappers of an async object. Define its methods with `blocking_method`."""

    def __init__(self, original: Original, loop: BlockingLoop) -> None:
        self.original = original
        self.loop = loop


def blocking_method[Original, **P, Result](
    method: Callable[Concatenate[Original, P], Coroutine[Any, Any, Result]],
) -> Callable[Concatenate[BlockingWrapper[Original], P], Result]:
    """Turn an async method of the wrapped object into a blocking method of the wrapper."""

    @wraps(method)
    def call(self: BlockingWrapper[Original], /, *args: P.args, **kwargs: P.kwargs) -> Result:
        return self.loop.wait(method(self.original, *args, **kwargs))

    return call


async def _enter[Item](block: AbstractAsyncContextManager[Item], entered: list[Item]) -> Item:
    """Enter the context, and record that in `entered` in case an interrupted caller never gets the result."""
    item = await block.__aenter__()
    entered.append(item)
    return item


async def _exit[Item](
    block: AbstractAsyncContextManager[Item], entered: list[Item], error: BaseException | None
) -> bool:
    """Exit the context, record that in `entered`, and return whether it suppressed the error."""
    entered.clear()
    if error is None:
        return bool(await block.__aexit__(None, None, None))
    return bool(await block.__aexit__(type(error), error, error.__traceback__))


async def _next_items[Item](items: AsyncIterator[Item], count: int) -> tuple[list[Item], Exception | None]:
    """Return up to `count` items, and the exception that ended the iteration if there are fewer."""
    taken: list[Item] = []
    try:
        while len(taken) < count:
            taken.append(await anext(items))
    except Exception as error:  # noqa: BLE001  the caller raises it after the items
        return taken, error
    return taken, None


async def _close[Item](items: AsyncIterator[Item]) -> None:
    close = getattr(items, "aclose", None)
    if close is not None:
        await close()


async def _cancel(work: Coroutine[Any, Any, object]) -> None:
    """Cancel the coroutine and wait until it ends, because a running async generator cannot be closed."""
    running = {task for task in asyncio.all_tasks() if task.get_coro() is work}
    for task in running:
        task.cancel()
    if running:
        await asyncio.wait(running)
    work.close()  # in case it never started


async def cancel_other_tasks() -> None:
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)
