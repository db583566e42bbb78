"""Chooses the heap of a local JVM, and the size of the Arrow batches that Spark passes to Python.

All tasks of a local session share one JVM, which has 1 GiB by default. Each Python task needs a few times the size of
its Arrow batch there, and Spark lets a batch grow to 64 MiB, or to 256 MiB in Spark 4.0. Eight tasks with large rows
therefore exhaust the JVM. A user's own value for either setting always wins.
"""

import logging
import os
import threading
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyspark.sql import SparkSession

_log = logging.getLogger("exactlog.pipeline")

ARROW_BYTES: Final = "spark.sql.execution.arrow.maxBytesPerBatch"
_ARROW_BYTES_DEFAULT: Final = "4m"

_HEAP_VARIABLE: Final = "SPARK_DRIVER_MEMORY"
_HEAP_MIB_MIN: Final = 1024
_HEAP_MIB_MAX: Final = 4096

_LIMITING_BLOCKS: "Final[Counter[SparkSession]]" = Counter()
_LIMITING_LOCK: Final = threading.Lock()


@contextmanager
def default_heap() -> Iterator[None]:
    """Size the heap of a JVM that starts in this block.

    It uses the environment, because Spark prefers `spark.driver.memory` from any source, even `spark-defaults.conf`.
    """
    if os.environ.keys() & {_HEAP_VARIABLE, "SPARK_MEM"}:
        yield
        return
    os.environ[_HEAP_VARIABLE] = f"{heap_mib(usable_bytes())}m"
    try:
        yield
    finally:
        os.environ.pop(_HEAP_VARIABLE, None)


def heap_mib(memory_bytes: int) -> int:
    """Take a quarter of the memory, because the Python workers and the JVM's buffers are outside the heap."""
    return min(max(memory_bytes // 4 // 2**20, _HEAP_MIB_MIN), _HEAP_MIB_MAX)


def usable_bytes(root: Path = Path("/")) -> int:
    """Return the machine's memory, or the limit of this process's container or service if that is lower."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    for file in _limit_files(root):
        with suppress(OSError, ValueError):  # A control group without a limit has no file, or the word "max".
            limits.append(int(file.read_text()))
    return min(limits)


def _limit_files(root: Path) -> Iterator[Path]:
    """Yield the files with the memory limits of this process's control group and its ancestors, in cgroup v2 or v1."""
    try:
        memberships = (root / "proc/self/cgroup").read_text().splitlines()
    except OSError:  # Only Linux has control groups.
        return
    for line in memberships:
        _, controllers, path = line.split(":", 2)
        if controllers in {"", "memory"}:
            name = "memory.limit_in_bytes" if controllers else "memory.max"
            own = PurePosixPath(path.lstrip("/"))
            yield from (root / "sys/fs/cgroup" / controllers / group / name for group in (own, *own.parents))


def limit_arrow_batches(spark: "SparkSession") -> bool:
    """Limit the bytes of a session's Arrow batches unless it has a limit, and return whether this call has set one."""
    from pyspark.errors import PySparkException  # noqa: PLC0415  optional dependency

    try:
        if spark.conf.get(ARROW_BYTES, None) is not None:
            return False
        spark.conf.set(ARROW_BYTES, _ARROW_BYTES_DEFAULT)
    except PySparkException as error:  # A managed service may accept only a list of settings.
        _log.debug("Spark rejected the setting %s: %s", ARROW_BYTES, error)
        return False
    return True


@contextmanager
def limited_arrow_batches(spark: "SparkSession") -> Iterator[None]:
    """Limit the Arrow batches of a user's own session, until the last thread has left such a block."""
    with _LIMITING_LOCK:
        is_ours = spark in _LIMITING_BLOCKS or limit_arrow_batches(spark)
        if is_ours:
            _LIMITING_BLOCKS[spark] += 1
    try:
        yield
    finally:
        if is_ours:
            _release_limit(spark)


def _release_limit(spark: "SparkSession") -> None:
    with _LIMITING_LOCK:
        _LIMITING_BLOCKS[spark] -= 1
        if _LIMITING_BLOCKS[spark]:
            return
        del _LIMITING_BLOCKS[spark]
        try:
            spark.conf.unset(ARROW_BYTES)
        except Exception as error:  # noqa: BLE001  a session that has ended must not hide the outcome of the block
            _log.debug("Spark did not reset the setting %s: %s", ARROW_BYTES, error)
