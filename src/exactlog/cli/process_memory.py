"""Tunes the memory management of a process that only runs a broker. An embedded broker must not use this."""

import asyncio
import ctypes
import gc
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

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
_REUSED_BUFFER_BYTES_MAX: Final = 32 * 1024 * 1024  # the most that glibc accepts
_FREE_BYTES_KEPT: Final = 64 * 1024 * 1024  # the default of fetch.bytes.in.flight.max
_IDLE_CHECK_S: Final = 5.0
_IDLE_PROCESSOR_S: Final = 0.05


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
    """Make glibc keep freed buffers until the broker is idle. This does nothing with another C library.

    By default, glibc returns each large buffer to the kernel. The next fetch then takes a page fault for every page
    that it reads, which costs more than the read itself.
    """
    libc = ctypes.CDLL(None)
    if not hasattr(libc, "gnu_get_libc_version"):
        return
    libc.mallopt(_M_MMAP_THRESHOLD, _REUSED_BUFFER_BYTES_MAX)
    libc.mallopt(_M_TRIM_THRESHOLD, _FREE_BYTES_KEPT)
    loop = asyncio.get_running_loop()

    def trim_if_idle(used_before_s: float, *, is_trimmed: bool) -> None:
        is_idle = time.process_time() - used_before_s < _IDLE_PROCESSOR_S
        if is_idle and not is_trimmed:
            libc.malloc_trim(0)
        used_s = time.process_time()
        loop.call_later(_IDLE_CHECK_S, lambda: trim_if_idle(used_s, is_trimmed=is_idle))

    trim_if_idle(0, is_trimmed=False)
