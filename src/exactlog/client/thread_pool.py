"""A thread pool for an embedded broker, which may outlive the main program."""

import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from typing import ParamSpec, TypeVar

P = ParamSpec("P")
Result = TypeVar("Result")


class ThreadPool(ThreadPoolExecutor):
    """Runs work in the caller's thread once the main program has ended.

    Python stops all pools at that point, although other threads and `atexit` functions may still use the broker.
    """

    def submit(self, work: Callable[P, Result], /, *args: P.args, **kwargs: P.kwargs) -> Future[Result]:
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
