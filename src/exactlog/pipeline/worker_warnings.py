"""Carries warnings from Spark's Python workers to the program that started the session.

Spark copies the output of its local workers to the JVM's standard error, which `session` hides. A worker marks a
warning with a prefix, and the driver logs the marked lines. In any other session they appear on Spark's standard error.
"""

import logging
import os
import sys
import threading
from functools import lru_cache
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from pyspark import TaskContext

_log = logging.getLogger("exactlog.pipeline")

_PREFIX: Final = "exactlog warning: "
_SCOPE: Final = " -- once for query "
_REMEMBERED_MAX: Final = 256
_LINES_KEPT: Final = 200
_DRAIN_TIMEOUT_S: Final = 5.0


def warn_from_worker(message: str) -> None:
    """Emit a one-line warning from a Python process that Spark started."""
    sys.stderr.write(f"{_PREFIX}{message}\n")
    sys.stderr.flush()


def warn_once_from_worker(message: str, *, frame_id: str | None = None) -> None:
    """Emit a warning that every task of a query may repeat. With `frame_id`, all queries of a DataFrame count as one.

    Each worker process writes it once, with the query's id, and `JvmOutput` logs the first of those lines.
    """
    query = frame_id
    if query is None and (task := current_task()) is not None:
        query = task.getLocalProperty("sql.streaming.queryId") or task.getLocalProperty("spark.sql.execution.id")
    _write_once(f"{message}{_SCOPE}{query}")


def current_task() -> "TaskContext | None":
    """Return the Spark task that this process is running, if there is one."""
    pyspark = sys.modules.get("pyspark")  # A read without Spark must not import it.
    return None if pyspark is None else pyspark.TaskContext.get()


@lru_cache(maxsize=_REMEMBERED_MAX)
def _write_once(line: str) -> None:
    warn_from_worker(line)


class JvmOutput:
    """A pipe for the JVM's standard error. It logs worker warnings and keeps the first lines for startup errors.

    Attributes:
        descriptor: the write end. Close it with `release` after the JVM has inherited it.
    """

    def __init__(self) -> None:
        read_end, self.descriptor = os.pipe()
        self._lines: list[str] = []
        self._reader = threading.Thread(target=self._read, args=(read_end,), name="exactlog-jvm-output", daemon=True)
        self._reader.start()

    def release(self) -> None:
        """Close this process's copy of the write end."""
        os.close(self.descriptor)

    def text(self) -> str:
        """Wait for the output of a JVM that has exited, and return its first lines."""
        self._reader.join(_DRAIN_TIMEOUT_S)
        return "".join(self._lines)

    def _read(self, descriptor: int) -> None:
        @lru_cache(maxsize=_REMEMBERED_MAX)
        def log_once(text: str) -> None:
            _log.warning("%s", text.rpartition(_SCOPE)[0])

        with open(descriptor, errors="replace") as pipe:
            for line in pipe:
                warning = line.partition(_PREFIX)[2].rstrip()
                if _SCOPE in warning:
                    log_once(warning)
                elif warning:
                    _log.warning("%s", warning)
                elif len(self._lines) < _LINES_KEPT:
                    self._lines.append(line)
