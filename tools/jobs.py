"""Prints the number of test workers that fit this machine's cores and memory."""

import os
from contextlib import suppress
from pathlib import Path
from typing import Final

GIB: Final = 2**30
JOB_BYTES: Final = GIB  # a test worker with its child processes, or a C compiler
RESERVED_BYTES: Final = 2 * GIB  # for Spark's JVM and mypy, which run at the same time
WORKERS_MAX: Final = 16  # more would only wait for the worker that has Spark
_CONTAINER_LIMITS: Final = ("/sys/fs/cgroup/memory.max", "/sys/fs/cgroup/memory/memory.limit_in_bytes")


def cores() -> int:
    """Return the number of cores that this process may use."""
    return os.process_cpu_count() or 1


def memory_bytes() -> int:
    """Return the memory of the machine, or of the container if that is less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for path in _CONTAINER_LIMITS:
        with suppress(OSError, ValueError):  # without a limit, the file is missing or says "max"
            limits.append(int(Path(path).read_text()))
    return min(limits)


def fitting(wanted: int) -> int:
    """Return how many of the wanted jobs fit into the memory, and at least one."""
    return max(1, min(wanted, (memory_bytes() - RESERVED_BYTES) // JOB_BYTES))


def workers() -> int:
    """Aim at two more workers than cores, because many tests wait for the disk, a timer or another process."""
    return fitting(min(cores() + 2, WORKERS_MAX))


if __name__ == "__main__":
    print(workers())
