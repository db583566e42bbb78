"""Lets the fault sweep kill a processor between its handler and its commits, where the broker sees no request."""

import os
import signal
from pathlib import Path
from typing import Final

VARIABLE: Final = "EXACTLOG_SWEEP_CRASH_TOKEN"
"""Names an empty directory. Only the process that removes it is killed, and the sweep can see that it was."""


def crash_if_requested() -> None:
    if token := os.environ.get(VARIABLE):
        try:
            Path(token).rmdir()
        except OSError:
            return
        signal.raise_signal(signal.SIGKILL)
