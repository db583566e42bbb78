"""Reports a job that waits because its cluster gives the session no executor.

Spark waits without a limit, which is right, because a busy cluster may free a worker later. But it says so only in its
own log, which a session turns off, and only before its first task. A thread therefore watches Spark's status instead.
"""

import logging
import threading
import time
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyspark import SparkContext

_log = logging.getLogger("exactlog.pipeline")

_INTERVAL_S: Final = 5
_PATIENCE_S: Final = 3 * _INTERVAL_S


def watch_executors(context: "SparkContext") -> None:
    """Until the session stops, warn once each time that a job has waited too long for an executor."""
    master = context.master or "local"
    if master.partition("[")[0] != "local":
        threading.Thread(target=_watch, args=(context, master), name="exactlog-executor-watch", daemon=True).start()


def _watch(context: "SparkContext", master: str) -> None:
    from py4j.protocol import Py4JError  # noqa: PLC0415  optional dependency

    waited_s = 0
    try:
        while (java := context._jsc) is not None:  # noqa: SLF001  `stop` clears it
            status = java.sc().statusTracker()  # PySpark 4.0's own tracker does not list executors.
            if len(status.getActiveJobIds()) > 0 and len(status.getExecutorInfos()) <= 1:  # One entry is the driver.
                if waited_s == _PATIENCE_S:
                    _warn(master, java.sc().executorMemory())
                waited_s += _INTERVAL_S
            else:
                waited_s = 0
            time.sleep(_INTERVAL_S)
    except Py4JError:  # Spark has ended, which the program learns from its own next call.
        _log.debug("Spark no longer reports its executors", exc_info=True)


def _warn(master: str, memory_mib: int) -> None:
    _log.warning(
        "A Spark job has waited %d s for an executor from %s, and keeps waiting. Check that the cluster has a worker "
        "with free cores and %d MiB of free memory, or lower spark.executor.memory or spark.executor.cores.",
        _PATIENCE_S,
        master,
        memory_mib,
    )
