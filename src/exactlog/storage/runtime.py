"""The time, threads and random numbers of a broker and of a cluster member.

Components take a `Runtime` as an argument, so that a simulation can run a whole cluster in one thread from one seed.
A test may move a broker's `Clock` by days. It never moves this time, which measures waits and leases.
"""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Executor, ThreadPoolExecutor
from queue import SimpleQueue
from random import Random, SystemRandom
from typing import Any, Final

from msgspec import Struct


class Runtime(Struct, frozen=True, kw_only=True):
    """Each attribute behaves like its default, which comes from the standard library."""

    monotonic: Callable[[], float] = time.monotonic
    wall_time: Callable[[], float] = time.time
    sleep: Callable[[float], None] = time.sleep
    random: Random = SystemRandom()
    thread: Callable[..., threading.Thread] = threading.Thread
    thread_pool: Callable[..., Executor] = ThreadPoolExecutor
    lock: Callable[[], threading.Lock] = threading.Lock
    reentrant_lock: Callable[[], threading.RLock] = threading.RLock
    condition: Callable[[], threading.Condition] = threading.Condition
    semaphore: Callable[[int], threading.Semaphore] = threading.Semaphore
    event: Callable[[], threading.Event] = threading.Event
    queue: Callable[[], SimpleQueue[Any]] = SimpleQueue


SYSTEM: Final = Runtime()
