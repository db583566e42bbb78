"""Executors that keep working after the program's main thread has returned."""

import asyncio
import queue
import threading
import weakref
from collections.abc import Callable
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from functools import partial

from exactlog.concurrency.handler_threads import handler_thread


class ThreadPool(ThreadPoolExecutor):
    """Runs work in the caller's thread once the main program has ended.

    Python stops all pools at that point, although other threads and `atexit` functions may still use the broker.
    """

    def submit[**P, Result](self, work: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Future[Result]:
        try:
            return super().submit(work, *args, **kwargs)
        except RuntimeError:
            if not getattr(threading, "_SHUTTING_DOWN", False):
                raise
        self.shutdown(wait=self._max_workers == 1)  # a pool with one thread keeps its work in order
        future: Future[Result] = Future()
        try:
            future.set_result(work(*args, **kwargs))
        except Exception as error:  # noqa: BLE001  the future reports it
            future.set_exception(error)
        return future


class SerialThread(Executor):
    """Runs functions in order on one thread, for the running event loop. They may wait for that loop.

    The thread ends after `shutdown`, or when this object is garbage collected.
    """

    def __init__(self, name: str) -> None:
        # gevent may replace `SimpleQueue` after the import, and a wait on the original would block every greenlet.
        self._queue: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._thread = handler_thread(partial(_serve, self._queue), name=name)
        vars(self._thread)["exactlog_loop"] = asyncio.get_running_loop()
        weakref.finalize(self, self._queue.put, None).atexit = False
        self._is_shut_down = False

    def submit[**P, Result](self, work: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Future[Result]:
        if self._is_shut_down:
            raise RuntimeError(f"the thread {self._thread.name} accepts no work after its shutdown")
        if self._thread.ident is None:
            self._thread.start()
        future: Future[Result] = Future()
        self._queue.put(partial(_complete, future, partial(work, *args, **kwargs)))
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:  # noqa: ARG002, FBT001, FBT002
        """End the thread after the submitted functions."""
        self._is_shut_down = True
        self._queue.put(None)
        if wait and self._thread.is_alive():
            self._thread.join()


def works_for(loop: asyncio.AbstractEventLoop) -> bool:
    """Return whether the caller runs in a `SerialThread` of this loop, whose tasks may therefore be waiting for it."""
    return getattr(threading.current_thread(), "exactlog_loop", None) is loop


def _serve(works: queue.SimpleQueue[Callable[[], None] | None]) -> None:
    for work in iter(works.get, None):
        work()
        del work  # it may refer to the executor, and would keep it from being collected


def _complete[Result](future: Future[Result], work: Callable[[], Result]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            future.set_result(work())
        except BaseException as error:  # noqa: BLE001  the future reports it
            future.set_exception(error)
