"""A child process of a demo that reports its progress on standard output."""

import json
import subprocess
import sys
import threading
from collections.abc import Sequence
from typing import Any

from demo.exchange import CLIENT_SECONDS_MAX


class ChildProgram:
    """Runs a module that prints one JSON object per line."""

    def __init__(self, module: str, arguments: Sequence[str]) -> None:
        self._process = subprocess.Popen(
            [sys.executable, "-m", module, *arguments], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        self._reader = threading.Thread(target=self._read_reports, daemon=True)
        self._reader.start()

    def on_report(self, reported: dict[str, Any]) -> None:
        """Handle one object. This is called on a reader thread."""
        raise NotImplementedError

    @property
    def has_ended(self) -> bool:
        """True if the process has exited."""
        return self._process.poll() is not None

    def send_line(self, line: str) -> None:
        """Write a line to the process's standard input."""
        assert self._process.stdin is not None
        self._process.stdin.write(f"{line}\n")
        self._process.stdin.flush()

    def kill(self) -> None:
        """Send SIGKILL, so that the process cannot leave its group, end its transaction or commit."""
        self._process.kill()
        self._end()

    def stop(self) -> None:
        """Send SIGTERM, and SIGKILL after a timeout."""
        self._process.terminate()
        try:
            self._process.wait(CLIENT_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            self._process.kill()
        self._end()

    def _end(self) -> None:
        self._process.wait()
        self._reader.join()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                pipe.close()

    def _read_reports(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self.on_report(json.loads(line))
