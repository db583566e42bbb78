"""An asyncio event loop and thread pools that run on the simulation's scheduler, so that a real broker can."""

import asyncio
import math
from collections import deque
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial

from greenlet import getcurrent

from exactlog.storage.guarded_clock import GuardedClock
from exactlog.storage.runtime import Runtime
from tests.cluster.simulation.scheduler import WALL_CLOCK_START_S, Condition, Event, Lock, Signal, Thread


class Loop(asyncio.BaseEventLoop):
    """It runs in a new thread of the current process, and is its own selector. A callback's error fails the run."""

    def __init__(self, scheduler):
        super().__init__()
        self._scheduler, self._selector, self._woken = scheduler, self, Signal(scheduler)
        self._pool = Pool(scheduler, 2)
        self._errors, self._is_ended = [], False
        self.set_exception_handler(lambda _, context: self._errors.append(context))
        scheduler.on_close.append(self._discard_tasks)
        scheduler.spawn(scheduler.process, self._run)

    def _run(self):
        getcurrent().loop = self
        asyncio.events._set_running_loop(self)
        while not self._is_ended:
            self._run_once()
            assert not self._errors, self._errors

    def end(self):
        self._is_ended = True
        self._woken.notify()

    def _discard_tasks(self):
        for task in asyncio.all_tasks(self):
            with suppress(Exception, asyncio.CancelledError):
                task.get_coro().close()
        self.close()

    def call(self, work):
        """Run a coroutine function, and block the current thread until it has returned."""
        done, tasks = Signal(self._scheduler), []

        def start():
            tasks.append(self.create_task(work()))
            tasks[0].add_done_callback(lambda _: done.notify())

        self.call_soon_threadsafe(start)
        done.wait_until(lambda: tasks and tasks[0].done())
        return tasks[0].result()

    def time(self):
        return self._scheduler.now

    def select(self, timeout_s):
        if timeout_s != 0:
            self._woken.wait_once(math.inf if timeout_s is None else self.time() + timeout_s)
        return []

    def run_in_executor(self, executor, func, *args):
        return super().run_in_executor(executor or self._pool, func, *args)

    def _process_events(self, events):
        pass

    def _write_to_self(self):
        self._woken.notify()


class Pool(Executor):
    """A `ThreadPoolExecutor`."""

    def __init__(self, scheduler, size, **_):
        self._scheduler, self._size = scheduler, size
        self._queue, self._running, self._idle = deque(), 0, Signal(scheduler)
        self._is_shut = False

    def submit(self, fn, /, *args):
        if self._is_shut:
            raise RuntimeError("cannot schedule new futures after shutdown")
        self._queue.append((future := Future(), fn, args))
        if self._running < self._size:
            self._running += 1
            self._scheduler.spawn(self._scheduler.process, self._work)
        return future

    def _work(self):
        while self._queue:
            future, fn, args = self._queue.popleft()
            if future.set_running_or_notify_cancel():
                try:
                    future.set_result(fn(*args))
                except Exception as error:  # noqa: BLE001  the future carries it
                    future.set_exception(error)
        self._running -= 1
        self._idle.notify()

    def shutdown(self, wait=True, *, cancel_futures=False):
        self._is_shut = True
        for future, _, _ in list(self._queue) if cancel_futures else ():
            future.cancel()
        self._idle.wait_until(lambda: not wait or not self._running)


class Queue:
    """A `SimpleQueue`."""

    def __init__(self, scheduler):
        self._items, self._changed = deque(), Signal(scheduler)

    def put(self, item):
        self._items.append(item)
        self._changed.notify()

    def get(self):
        self._changed.wait_until(lambda: self._items)
        return self._items.popleft()


class Clock:
    """The system clock of a member."""

    def __init__(self, runtime):
        self._runtime = runtime

    def now_ms(self):
        return int(self._runtime.system_time() * 1000)

    def monotonic_ms(self):
        return int(self._runtime.monotonic() * 1000)


def leader_clock(leader):
    """Return the clock of a leader's broker."""
    system = Clock(leader.replica.runtime)
    clock = GuardedClock(system, system.monotonic_ms)
    clock.followers_time_ms = leader.followers_time_ms
    return clock


def simulated_runtime(scheduler, *, clock_error_s=0):
    def system_time():
        return WALL_CLOCK_START_S + scheduler.now + clock_error_s

    return Runtime(
        monotonic=lambda: scheduler.now,
        wall_time=system_time,
        system_time=system_time,
        thread_time=lambda: 0.0,
        sleep=scheduler.sleep,
        random=scheduler.chance,
        thread=partial(Thread, scheduler),
        thread_pool=partial(Pool, scheduler),
        lock=partial(Lock, scheduler),
        reentrant_lock=partial(Condition, scheduler),
        condition=partial(Condition, scheduler),
        semaphore=partial(Lock, scheduler),
        event=partial(Event, scheduler),
        queue=partial(Queue, scheduler),
    )
