"""Awaits an async handler, and then the tasks that it left, for as long as they may still send.

A weak reference shows whether anything still holds the transaction. If nothing does, or if the handler left no
unfinished task, the call is complete. Otherwise there are two cases:

- A task was passed the transaction. It is awaited to its end, and its exception fails the record.
- Something else holds it, such as a context variable, a mock or a traceback. A task might reach it there, but the task
  may also be a connection pool's, which never ends. So this wait is limited.
"""

import asyncio
import gc
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import Context, ContextVar
from time import monotonic
from types import CellType, CoroutineType, FunctionType, ModuleType, TracebackType
from typing import Any, Final

from exactlog.eos.processing.job import ProcessorJob

# ruff: noqa: ANN401  a task factory passes on whichever arguments this version of Python has

_logger = logging.getLogger("exactlog.eos")

GRACE_S: Final = 5.0
_CHECK_INTERVAL_S: Final = 0.05
_DEPTH_MAX: Final = 4
_OBJECTS_MAX: Final = 2_000
_OPAQUE: Final = (type, ModuleType, Context, TracebackType, asyncio.AbstractEventLoop, asyncio.Future)

_new_tasks: Final[ContextVar[list[list[asyncio.Task[Any]]]]] = ContextVar("exactlog_new_tasks")
"""Holds the task list of the running call. The holder is emptied afterwards, because tasks have inherited it."""


async def complete(result: Awaitable[object], transaction: Callable[[], object], job: ProcessorJob) -> None:
    """Await a handler's result and its tasks. `transaction` is a weak reference."""
    with _recording_tasks() as tasks:
        await result
        if tasks:
            try:
                await _wait_for_senders(tasks, transaction, job)
            finally:
                job.waits.end(id(tasks))


async def _wait_for_senders(
    tasks: list[asyncio.Task[Any]], transaction: Callable[[], object], job: ProcessorJob
) -> None:
    deadline = monotonic() + GRACE_S
    senders: list[asyncio.Task[Any]] = []
    while transaction() is not None and (pending := [each for each in tasks if not (each.done() or each.cancelling())]):
        shared = {each for function in job.options.functions for each in _shared_objects(function)}
        holders = [each for each in pending if _holds(each, transaction(), shared)]
        # A task that a running sender has started is that sender's own concern, and so is its exception.
        if all(each.done() for each in senders):
            _raise_failure(senders)
            senders = holders
        if monotonic() >= deadline:
            if not holders:
                _logger.warning("The processor no longer waits for a task that its handler started: %r", pending[0])
                break
            if job.is_stopping:
                raise asyncio.CancelledError  # leaves the record for the next run
            job.waits.begin(id(tasks), f"a task that holds the handler's transaction: {holders[0]!r}")
        if holders:
            await asyncio.wait(holders, timeout=1)
        else:
            await asyncio.wait(pending, timeout=_CHECK_INTERVAL_S, return_when=asyncio.FIRST_COMPLETED)
    _raise_failure(senders)


def _raise_failure(senders: list[asyncio.Task[Any]]) -> None:
    for sender in senders:
        if sender.done():
            sender.result()


def _shared_objects(handle: object) -> set[int]:
    """Return the ids of the objects that outlive a call, such as the handler's service and its globals."""
    variables = getattr(handle, "__globals__", {})
    cells = getattr(handle, "__closure__", None) or ()
    bound = getattr(handle, "args", ())  # of a partial function
    return set(map(id, [handle, *variables.values(), *cells, *gc.get_referents(handle, bound, *cells)]))


def _holds(task: asyncio.Task[Any], transaction: object, shared: set[int]) -> bool:
    """Return whether a task has the transaction as an argument, in a closure, or in a small object of its own."""
    seen = set(shared)
    found: list[tuple[Any, int]] = [(task.get_coro(), 0)]
    for holder, depth in found:
        if holder is transaction:
            return True
        if depth == _DEPTH_MAX or id(holder) in seen or issubclass(type(holder), _OPAQUE):
            continue
        seen.add(id(holder))
        is_function = type(holder) is FunctionType  # its globals would lead everywhere
        parts = [*(holder.__closure__ or ()), holder.__defaults__] if is_function else gc.get_referents(holder)
        step = 0 if type(holder) in {CoroutineType, CellType} else 1
        if step == 0 or len(found) + len(parts) <= _OBJECTS_MAX:
            found += [(part, depth + step) for part in parts]
    return False


class _RecordingFactory:
    """Wraps a loop's task factory while handlers run. `asyncio.all_tasks` would take time for each of the host's."""

    def __init__(self, previous: Any) -> None:
        self.previous = previous
        self.call_count = 0

    def __call__(self, loop: asyncio.AbstractEventLoop, coroutine: Any, /, **options: Any) -> Any:
        if self.previous is None:
            task = asyncio.Task(coroutine, loop=loop, **options)
        else:
            task = self.previous(loop, coroutine, **options)
        for tasks in _new_tasks.get(()):
            tasks.append(task)
        return task


@contextmanager
def _recording_tasks() -> Iterator[list[asyncio.Task[Any]]]:
    """Yield a list that receives the tasks that the current task and its descendants start."""
    loop = asyncio.get_running_loop()
    current = loop.get_task_factory()
    factory = current if isinstance(current, _RecordingFactory) else _RecordingFactory(current)
    factory.call_count += 1
    loop.set_task_factory(factory)
    holder: list[list[asyncio.Task[Any]]] = [[]]
    _new_tasks.set(holder)
    try:
        yield holder[0]
    finally:
        holder.clear()
        factory.call_count -= 1
        if factory.call_count == 0 and loop.get_task_factory() is factory:
            loop.set_task_factory(factory.previous)
