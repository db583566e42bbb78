"""Tunes the memory management of a process that only runs a broker. An embedded broker must not use this."""

import asyncio
import ctypes
import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from exactlog.storage.partition.lifetime import DELETED_IN_MEMORY

COLLECTION_THRESHOLD: Final = 10_000
"""The garbage collector's threshold for the youngest generation.

The broker creates almost no reference cycles, and at Python's default of 700 the collector takes 5 to 7% of its time.
"""

_OLDER_THRESHOLDS: Final = 4, 1  # a full collection is due after about 120,000 new objects, which take 80 ms
_OLDEST_GENERATION: Final = 2
SURVIVORS_MAX = 50_000
FROZEN_MAX = 1_500_000  # twice the objects of 5,000 partitions and 2,000 groups

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_REUSED_BUFFER_BYTES_MAX: Final = 32 * 1024 * 1024  # the most that glibc accepts
_FREE_BYTES_KEPT: Final = 64 * 1024 * 1024  # the default of fetch.bytes.in.flight.max
_IDLE_CHECK_S: Final = 5.0
_IDLE_PROCESSOR_S: Final = 0.05
_DELETED_PARTITIONS_MIN: Final = 200  # about 3 MB; fewer are not worth the pause of a full collection


@contextmanager
def permanent_objects() -> Iterator[None]:
    """Keep the garbage collector away from what the block creates, such as modules, both now and later."""
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def collect_rarely() -> None:
    """Run the cyclic garbage collector less often, and exempt all existing objects from it."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(COLLECTION_THRESHOLD, *_OLDER_THRESHOLDS)


@contextmanager
def short_collections() -> Iterator[None]:
    """Keep the garbage collector's pauses short within the block, however large the broker's state is."""
    freezer = _SurvivorFreezer()
    gc.callbacks.append(freezer)
    try:
        yield
    finally:
        gc.callbacks.remove(freezer)


class _SurvivorFreezer:
    """Exempts the survivors of a full collection from later ones, if they are many.

    A full collection visits every object and stops all clients meanwhile: for half a second with 5,000 partitions.
    An exempt object is still freed by its reference count, but not if it is in a cycle, as a deleted partition is. When
    many objects have been exempted, one collection therefore visits all of them again.
    """

    def __init__(self) -> None:
        self._frozen = 0
        self._frozen_max = FROZEN_MAX

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] != _OLDEST_GENERATION:
            return
        if phase == "start":
            if self._frozen > self._frozen_max:
                gc.unfreeze()
                self._frozen = 0
        elif (survivors := len(gc.get_objects(_OLDEST_GENERATION))) > SURVIVORS_MAX:
            if not self._frozen:
                self._frozen_max = max(FROZEN_MAX, 2 * survivors)
            self._frozen += survivors
            gc.freeze()


def reuse_buffers() -> None:
    """Make glibc keep freed buffers, in one heap for all threads. Call it before any thread starts.

    By default, glibc returns each large buffer to the kernel. The next fetch then takes a page fault for every page
    that it reads, which costs more than the read itself. It also gives each thread its own heap, whose free end
    `malloc_trim` never returns. Python's threads gain little from those, because they allocate under one lock.
    """
    if (libc := _glibc()) is not None:
        libc.mallopt(_M_ARENA_MAX, 1)
        libc.mallopt(_M_MMAP_THRESHOLD, _REUSED_BUFFER_BYTES_MAX)
        libc.mallopt(_M_TRIM_THRESHOLD, _FREE_BYTES_KEPT)


def release_when_idle() -> None:
    """Free deleted partitions, and return free memory to the kernel, whenever the broker is idle."""
    loop = asyncio.get_running_loop()
    libc = _glibc()

    def check(used_before_s: float, survivors: int) -> None:
        survivors = min(survivors, len(DELETED_IN_MEMORY))  # those that are still in use must not repeat the pause
        if time.process_time() - used_before_s < _IDLE_PROCESSOR_S:
            if len(DELETED_IN_MEMORY) - survivors >= _DELETED_PARTITIONS_MIN:
                gc.unfreeze()
                gc.collect()
                survivors = len(DELETED_IN_MEMORY)
            if libc is not None:
                libc.malloc_trim(0)
        loop.call_later(_IDLE_CHECK_S, check, time.process_time(), survivors)

    loop.call_later(_IDLE_CHECK_S, check, time.process_time(), 0)


def _glibc() -> ctypes.CDLL | None:
    libc = ctypes.CDLL(None)
    return libc if hasattr(libc, "gnu_get_libc_version") else None
