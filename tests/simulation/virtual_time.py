"""Replaces the time, the randomness and the threads of the whole process.

The clients read the standard library's clocks, and some modules bind them on import. So `install` must run before
exactlog is imported, and a simulation needs a process of its own.
"""

import asyncio
import os
import random
import time
from concurrent.futures import Executor, Future

_START_S = 1_000.0
_EPOCH_S = 1_800_000_000
_TURN_S = 1e-6
"""Each turn of the loop takes this long, so that two steps never have the same time."""

real_monotonic = time.monotonic


class _Time:
    now = _START_S


class VirtualLoop(asyncio.BaseEventLoop):
    """An event loop that is its own selector, and jumps to the next timer instead of waiting for it."""

    def __init__(self):
        super().__init__()
        self._selector = self
        _Time.now = _START_S

    def time(self):
        return _Time.now

    def select(self, timeout_s):
        assert timeout_s is not None, "every task waits, and no timer is set"
        _Time.now += timeout_s + _TURN_S
        return ()

    def run_in_executor(self, executor, func, *args):
        return super().run_in_executor(InlineExecutor(), func, *args)

    def _process_events(self, events):
        pass

    def _write_to_self(self):
        pass


class InlineExecutor(Executor):
    """A thread pool that runs each task on the caller's thread."""

    def __init__(self, *_, **__):
        pass

    def submit(self, fn, /, *args):
        future = Future()
        try:
            future.set_result(fn(*args))
        except Exception as error:  # noqa: BLE001  the future carries it
            future.set_exception(error)
        return future


def install():
    _replace_clocks()
    os.urandom = random._urandom = random.randbytes
    _replace_threads()


def _replace_clocks():
    def seconds(clock=time.CLOCK_MONOTONIC):
        return _Time.now + (_EPOCH_S if clock == time.CLOCK_REALTIME else 0)

    def nanoseconds(clock=time.CLOCK_MONOTONIC):
        return int(seconds(clock) * 1e9)

    time.monotonic = time.perf_counter = time.clock_gettime = seconds
    time.monotonic_ns = time.clock_gettime_ns = nanoseconds
    time.time = lambda: seconds(time.CLOCK_REALTIME)
    time.time_ns = lambda: nanoseconds(time.CLOCK_REALTIME)


def _replace_threads():
    """Run the jobs of the two threads that wait on a queue inline. The broker's pools come from its `Runtime`."""
    from exactlog.journal.stores.sqlite_thread import SqliteThread, _Job
    from exactlog.storage.group_commit.io_thread import IoThread

    async def run(thread, work):
        job = _Job(work, Future())
        thread._execute([job])
        return job.future.result()

    async def start(thread):
        thread._connected()

    async def close(thread):
        thread._disconnect()

    SqliteThread.start = start
    SqliteThread.run = run
    SqliteThread.close = close
    IoThread.submit = lambda _, work: work()
