"""How large this process has been at its largest, and how much of that a piece of work takes."""

import re
import resource
import sys
import tracemalloc
from pathlib import Path

_STATUS = Path("/proc/self/status")


def peak_bytes():
    """Resident bytes, at most, since the process began to run its program.

    Linux has that in `VmHWM`; `ru_maxrss` would begin there with what the parent had.
    """
    if _STATUS.exists():
        return int(re.search(r"VmHWM:\s+(\d+) kB", _STATUS.read_text())[1]) * 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * (1 if sys.platform == "darwin" else 1024)


def allocated_bytes(work):
    """How much Python holds at most for a piece of work, which is done twice and must begin anew each time.

    The lesser counts: `tracemalloc` sees the whole process, with the threads that other tests have left and the tables
    of the interpreter, which grow now and then. What the work takes, it takes both times.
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
