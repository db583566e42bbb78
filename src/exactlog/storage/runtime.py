"""The time, threads and random numbers of a broker and of a cluster member.

Components take a `Runtime` as an argument, so that a simulation can run a whole cluster in one thread from one seed.
A test may move a broker's `Clock` by days. It never moves this time, which measures waits and leases.
"""

import queue
import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from queue import SimpleQueue
from random import Random, SystemRandom
from typing import Any, Final

from msgspec import Struct

from exactlog.concurrency.host_process import MONOTONIC_CLOCK
from exactlog.concurrency.thread_pool import ThreadPool


def _when_called(module: object, name: str) -> Callable[..., Any]:
    """Look a function up at each call, because gevent may replace it after this module is imported."""
    return lambda *arguments, **options: getattr(module, name)(*arguments, **options)  # noqa: PLW0108  late lookup


class Runtime(Struct, frozen=True, kw_only=True):
    """Each attribute behaves like its default, which comes from the standard library."""

    monotonic: Callable[[], float] = partial(time.clock_gettime, MONOTONIC_CLOCK)
    wall_time: Callable[[], float] = time.time
    system_time: Callable[[], float] = time.time
    """The time that a member shows to the others. Unlike its `wall_time`, this follows a jump immediately."""
    thread_time: Callable[[], float] = time.thread_time
    sleep: Callable[[float], None] = _when_called(time, "sleep")
    random: Random = SystemRandom()
    thread: Callable[..., threading.Thread] = _when_called(threading, "Thread")
    thread_pool: Callable[..., Executor] = ThreadPool
    lock: Callable[[], threading.Lock] = _when_called(threading, "Lock")
    reentrant_lock: Callable[[], threading.RLock] = threading.RLock
    condition: Callable[[], threading.Condition] = threading.Condition
    semaphore: Callable[[int], threading.Semaphore] = threading.Semaphore
    event: Callable[[], threading.Event] = _when_called(threading, "Event")
    queue: Callable[[], SimpleQueue[Any]] = _when_called(queue, "SimpleQueue")


SYSTEM: Final = Runtime()
