"""Seeded threads, locks and time that run in one real thread.

Each simulated thread is a greenlet. Time moves only when all of them wait, and the seed decides which one runs next.
"""

import asyncio
import heapq
import itertools
import math
from contextlib import contextmanager, suppress

from greenlet import GreenletExit, getcurrent, greenlet

WALL_CLOCK_START_S = 1_700_000_000


class Process:
    """The owner of some threads. They never run again once it is dead, and not before `frozen_until`."""

    def __init__(self, node_id):
        self.node_id = node_id
        self.is_dead = False
        self.frozen_until = 0.0


class Scheduler:
    def __init__(self, chance):
        self.chance = chance
        self.now = 1000.0
        self.switches = 0
        self._main = getcurrent()
        self._due = []
        self._order = itertools.count()
        self._tasks = []
        self.on_close = []
        self._is_over = False

    @property
    def process(self):
        return getcurrent().process

    def spawn(self, process, work):
        task = greenlet(work, parent=self._main)
        task.process, task.wait_number, task.loop = process, 0, None
        self._tasks.append(task)
        self.wake(task)

    def wake(self, task, at=0.0):
        """End the task's current wait, if it is still in that wait then."""
        heapq.heappush(self._due, (max(at, self.now), self.chance.random(), next(self._order), task, task.wait_number))

    def wait(self, until=math.inf):
        """Suspend the current task until it is woken or the time has come."""
        if self._is_over:
            raise GreenletExit
        if until < math.inf:
            self.wake(getcurrent(), until)
        with _outside_asyncio_task():
            self._main.switch()

    def sleep(self, seconds):
        self.wait(self.now + seconds)

    def preempt(self):
        """Sometimes let other threads run, as an operating system would."""
        if self.chance.random() < 0.05 and getcurrent() is not self._main:
            self.sleep(self.chance.expovariate(500))

    def run_for(self, seconds):
        """Run all tasks. An exception in one of them is raised here."""
        end = self.now + seconds
        while self._due and self._due[0][0] <= end:
            self.now, _, _, task, wait_number = heapq.heappop(self._due)
            if task.process.is_dead or task.dead or wait_number != task.wait_number:
                continue
            if task.process.frozen_until > self.now:
                self.wake(task, task.process.frozen_until)
                continue
            task.wait_number += 1
            self.switches += 1
            asyncio.events._set_running_loop(task.loop)  # each thread has its own
            task.switch()
        asyncio.events._set_running_loop(None)
        self.now = end

    def close(self):
        """Unwind all tasks. Their cleanup code runs without its locks, so its errors mean nothing."""
        self._is_over = True
        for task in self._tasks:
            with suppress(Exception):
                task.throw()
        for close in self.on_close:
            close()
        asyncio.events._set_running_loop(None)


@contextmanager
def _outside_asyncio_task():
    """Leave the current asyncio task, if there is one, while other simulated threads run.

    Python 3.14 has one current task for each real thread. While that is set, no other task of any loop can run there.
    """
    loop = getcurrent().loop
    current = None if loop is None else asyncio.current_task(loop)
    if current is None:
        yield
        return
    asyncio._leave_task(loop, current)
    try:
        yield
    finally:
        asyncio.events._set_running_loop(loop)  # `close` resumes a thread without setting it.
        asyncio._enter_task(loop, current)


class Signal:
    """The tasks that wait for some state to change."""

    def __init__(self, scheduler):
        self.scheduler = scheduler
        self._waiting = []

    def notify(self, at=0.0):
        waiting, self._waiting = self._waiting, []
        for task in waiting:
            self.scheduler.wake(task, at)

    def wait_once(self, until):
        task = getcurrent()
        self._waiting.append(task)
        self.scheduler.wait(until)
        if task in self._waiting:
            self._waiting.remove(task)

    def wait_until(self, predicate, timeout=None):
        until = math.inf if timeout is None else self.scheduler.now + timeout + 1e-9
        while not predicate() and self.scheduler.now < until:
            self.wait_once(until)
        return predicate()


class Lock:
    def __init__(self, scheduler, count=1):
        self._released = Signal(scheduler)
        self._free = count

    def acquire(self, blocking=True):
        if not self._free:
            if not blocking:
                return False
            self._released.wait_until(lambda: self._free)
        self._free -= 1
        return True

    def release(self):
        self._free += 1
        self._released.notify()

    def __enter__(self):
        self._released.scheduler.preempt()
        self.acquire()

    def __exit__(self, *_):
        self.release()


class Condition:
    """A condition with its reentrant lock."""

    def __init__(self, scheduler):
        self._scheduler = scheduler
        self._lock = Lock(scheduler)
        self._changed = Signal(scheduler)
        self._owner, self._depth = None, 0

    def __enter__(self):
        if self._owner is not getcurrent():
            self._lock.__enter__()
            self._owner = getcurrent()
        self._depth += 1

    def __exit__(self, *_):
        self._depth -= 1
        if not self._depth:
            self._owner = None
            self._lock.release()

    def wait(self, timeout=None):
        depth, self._depth, self._owner = self._depth, 0, None
        self._lock.release()
        self._changed.wait_once(math.inf if timeout is None else self._scheduler.now + timeout)
        self._lock.acquire()
        self._depth, self._owner = depth, getcurrent()

    def wait_for(self, predicate, timeout=None):
        until = math.inf if timeout is None else self._scheduler.now + timeout
        while not predicate() and self._scheduler.now < until:
            self.wait(until - self._scheduler.now + 1e-9)
        return predicate()

    def notify_all(self):
        self._changed.notify()


class Event:
    def __init__(self, scheduler):
        self._changed = Signal(scheduler)
        self._is_set = False

    def clear(self):
        self._is_set = False

    def is_set(self):
        return self._is_set

    def set(self):
        self._is_set = True
        self._changed.notify()

    def wait(self, timeout=None):
        return self._changed.wait_until(self.is_set, timeout)


class Thread:
    def __init__(self, scheduler, *, target, args=(), name, daemon):
        self._scheduler = scheduler
        self._work = lambda: target(*args)
        self._ended = Event(scheduler)

    def start(self):
        def run():
            self._work()
            self._ended.set()

        self._scheduler.spawn(self._scheduler.process, run)

    def join(self):
        self._ended.wait()
