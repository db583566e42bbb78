"""Runs calls of the handler in the background: as tasks if it is async, and otherwise on threads.

A call shares nothing with the processor's loop but its record and the queue for its result. So the state of the
partitions needs no lock.
"""

import queue
from asyncio import CancelledError
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from threading import Thread
from typing import Final

from exactlog.concurrency.handler_threads import handler_thread
from exactlog.eos.processing.calls.caller import CallResults, HandlerCaller
from exactlog.eos.processing.calls.event_loops import SubmitCoroutine
from exactlog.eos.processing.calls.handlers import is_async
from exactlog.eos.processing.input.call_order import Call
from exactlog.eos.processing.input.partition import PendingRecord

type RecordCall = Call[PendingRecord]

_FINISH_POLL_S: Final = 0.01


class CallPool:
    """The running calls of one run. Each gets a copy of the context variables of the thread that starts it.

    Attributes:
        running: the calls whose result has not been taken.
    """

    def __init__(self, caller: HandlerCaller, handle: Callable[..., object], submit: SubmitCoroutine) -> None:
        self.running: set[RecordCall] = set()
        self._unfinished: set[RecordCall] = set()
        """The calls that have yet to queue a result. Unlike `running`, it is right if an interrupt drops a result."""
        self._caller = caller
        self._submit = submit
        # Any other callable may block, so it gets a thread. If it returns an awaitable, that thread waits for it.
        self._is_async = is_async(handle)
        self._results: queue.SimpleQueue[tuple[RecordCall, CallResults]] = queue.SimpleQueue()
        self._work: queue.SimpleQueue[Callable[[], None] | None] = queue.SimpleQueue()
        self._threads: list[Thread] = []

    def start(self, call: RecordCall) -> None:
        self._unfinished.add(call)
        if self._is_async:
            task = self._submit(self._caller.handle_async(call.item.record))
            task.add_done_callback(partial(self._report_task, call))
        else:
            if len(self._threads) <= len(self.running):
                self._add_thread()
            self._work.put(partial(copy_context().run, self._call_on_thread, call))
        self.running.add(call)

    def take_result(self, timeout_s: float | None) -> tuple[RecordCall, CallResults] | None:
        """Return a call that has ended, or None after the timeout. An exit that the handler raised is its error."""
        try:
            call, results = self._results.get(timeout=timeout_s)
        except queue.Empty:
            return None
        self.running.discard(call)
        return call, results

    def discard_results(self) -> None:
        """Wait for the running calls and drop their results, so that the calls of new clients cannot overlap them."""
        while self.running & self._unfinished or not self._results.empty():
            self.take_result(_FINISH_POLL_S)
        self.running.clear()

    def close(self) -> None:
        self._work.put(None)
        if not self.running:  # calls remain only if a second Ctrl-C has interrupted the wait for them
            for thread in self._threads:
                thread.join()

    def _add_thread(self) -> None:
        """Start a thread. A `ThreadPoolExecutor` would reject work once the program's main thread has ended."""
        thread = handler_thread(self._serve, name=f"exactlog-handler-{len(self._threads)}")
        thread.start()
        self._threads.append(thread)

    def _serve(self) -> None:
        for work in iter(self._work.get, None):
            work()
        self._work.put(None)  # ends the next thread

    def _call_on_thread(self, call: RecordCall) -> None:
        try:
            results = self._caller.handle([call.item.record], 0)
        except BaseException as error:  # noqa: BLE001  the loop raises it
            results = CallResults([], error)
        self._results.put((call, results))
        self._unfinished.discard(call)

    def _report_task(self, call: RecordCall, task: Future[CallResults]) -> None:
        error = CancelledError() if task.cancelled() else task.exception()
        self._results.put((call, task.result() if error is None else CallResults([], error)))
        self._unfinished.discard(call)
