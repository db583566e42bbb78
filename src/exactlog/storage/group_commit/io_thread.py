"""The thread that runs blocking engine calls, one at a time.

A single-threaded `ThreadPoolExecutor` would work, but its overhead for each task (mostly the future) exceeds the cost
of a small round's writes.
"""

import logging
from collections.abc import Callable
from queue import SimpleQueue
from threading import Thread

from exactlog.storage.runtime import SYSTEM, Runtime

_logger = logging.getLogger(__name__)

Work = Callable[[], None]
"""A task. It must not raise, because no caller receives the exception."""


class IoThread:
    """Runs tasks in submission order. The thread starts with the first task."""

    def __init__(self, runtime: Runtime = SYSTEM) -> None:
        self._runtime = runtime
        self._queue: SimpleQueue[Work | None] = runtime.queue()
        self._thread: Thread | None = None
        self._is_stopped = False
        self._submitted = 0
        self._finished = 0  # Only the thread writes this once it has started, so the two counts need no lock.

    @property
    def is_idle(self) -> bool:
        """Whether every submitted task has finished."""
        return self._finished == self._submitted

    def submit(self, work: Work) -> None:
        """Queue a task, or run it in the caller's thread if Python cannot start another.

        Raises:
            RuntimeError: the thread has been stopped.
        """
        if self._is_stopped:
            raise RuntimeError("the group commit I/O thread has stopped")
        if self._thread is None:
            self._thread = self._start()
        self._submitted += 1
        if self._thread is None:
            self._perform(work)  # Nothing is queued before the thread starts, so the order holds.
        else:
            self._queue.put(work)

    def stop(self) -> None:
        """Wait for all queued tasks to finish, and end the thread."""
        self._is_stopped = True
        if self._thread is not None:
            self._queue.put(None)
            self._thread.join()
            self._thread = None

    def _start(self) -> Thread | None:
        # A daemon thread lets the process exit even if its broker was never stopped. That exit acts like a kill.
        thread = self._runtime.thread(target=self._run, name="exactlog-round", daemon=True)
        try:
            thread.start()
        except RuntimeError:  # The process may not have more threads.
            return None
        return thread

    def _run(self) -> None:
        while (work := self._queue.get()) is not None:
            self._perform(work)

    def _perform(self, work: Work) -> None:
        try:
            work()
        except BaseException:  # Later tasks must still run.
            _logger.critical("a task on the group commit I/O thread raised an unexpected error", exc_info=True)
        self._finished += 1
