"""Tunes the memory management of a process that only runs a broker. An embedded broker must not use this."""

import asyncio
import ctypes
import gc
import time
from typing import Final

COLLECTION_THRESHOLD: Final = 10_000
"""The garbage collector's threshold for the youngest generation.

The broker creates almost no reference cycles, and at Python's default of 700 the collector takes 5 to 7% of its time.
"""

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_REUSED_BUFFER_BYTES_MAX: Final = 32 * 1024 * 1024  # the most that glibc accepts
_FREE_BYTES_KEPT: Final = 64 * 1024 * 1024  # the default of fetch.bytes.in.flight.max
_IDLE_CHECK_S: Final = 5.0
_IDLE_PROCESSOR_S: Final = 0.05


def collect_rarely() -> None:
    """Run the cyclic garbage collector less often, and exempt all existing objects from it."""
    gc.collect()
    gc.freeze()
    gc.set_threshold(COLLECTION_THRESHOLD, *gc.get_threshold()[1:])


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
