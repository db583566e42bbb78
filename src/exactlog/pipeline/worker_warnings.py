"""Carries warnings from Spark's Python workers to the program that started the session.

Spark copies the output of its local workers to the JVM's standard error, which `session` hides. A worker marks a
warning with a prefix, and the driver logs the marked lines. In any other session they appear on Spark's standard error.
"""

import logging
import os
import sys
import threading
from typing import Final

_log = logging.getLogger("exactlog.pipeline")

_PREFIX: Final = "exactlog warning: "
_LINES_KEPT: Final = 200
_DRAIN_TIMEOUT_S: Final = 5.0


def warn_from_worker(message: str) -> None:
    """Emit a one-line warning from a Python process that Spark started."""
    sys.stderr.write(f"{_PREFIX}{message}\n")
    sys.stderr.flush()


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
        with open(descriptor, errors="replace") as pipe:
            for line in pipe:
                if _PREFIX in line:
                    _log.warning("%s", line.partition(_PREFIX)[2].rstrip())
                elif len(self._lines) < _LINES_KEPT:
                    self._lines.append(line)
