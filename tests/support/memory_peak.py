"""Measure the peak memory of this process, or of one piece of work."""

import re
import resource
import sys
import tracemalloc
from pathlib import Path

_STATUS = Path("/proc/self/status")


def peak_bytes():
    """Return the peak resident size in bytes since this program started.

    On Linux this reads `VmHWM`, because `ru_maxrss` starts at the parent's value there.
    """
    if _STATUS.exists():
        return int(re.search(r"VmHWM:\s+(\d+) kB", _STATUS.read_text())[1]) * 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def allocated_bytes(work):
    """Return the peak Python allocation of `work`, which runs twice and must be repeatable.

    The smaller peak is used, because `tracemalloc` also sees first imports and the occasional growth of the
    interpreter's tables. The work's own memory appears in both runs.
    """
    peaks = []
    for _ in range(2):
        tracemalloc.start()
        try:
            work()
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
    return min(peaks)
