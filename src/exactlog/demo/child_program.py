"""A child process of a demo that reports its progress on standard output."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

_STOP_S_MAX: Final = 30


class ChildProgram:
    """Runs a module that prints one JSON object per line. Its standard error is appended to `log`.

    Attributes:
        reported: the latest value of every reported key.
    """

    def __init__(self, module: str, arguments: Sequence[str], *, log: Path, cwd: Path | None = None) -> None:
        self.reported: dict[str, Any] = {}
        command = [sys.executable, "-m", module, *arguments]
        with log.open("ab") as errors:
            self._process = subprocess.Popen(  # noqa: S603  a module of the demo
                command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, cwd=cwd, text=True
            )
        self.pid = self._process.pid
        self._reader = threading.Thread(target=self._read_reports, daemon=True)
        self._reader.start()

    def on_report(self, reported: dict[str, Any]) -> None:
        """Let a subclass handle one object. This is called on a reader thread."""

    @property
    def exit_code(self) -> int | None:
        """None while the process runs. It is the negative number of a signal that ended the process."""
        return self._process.poll()

    @property
    def has_ended(self) -> bool:
        """True if the process has exited."""
        return self.exit_code is not None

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
            self._process.wait(_STOP_S_MAX)
        except subprocess.TimeoutExpired:
            self._process.kill()
        self._end()

    def _end(self) -> None:
        self._process.wait()
        self._reader.join()
        for pipe in (self._process.stdin, self._process.stdout):
            if pipe is not None:
                with suppress(BrokenPipeError):  # the process ended before it read a line
                    pipe.close()

    def _read_reports(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            reported = json.loads(line)
            self.reported |= reported
            self.on_report(reported)


def follow_parent(on_line: Callable[[str], None] = lambda _: None) -> threading.Thread:
    """In a child, read the parent's lines in a thread, and exit when the parent has ended, even by SIGKILL."""

    def read() -> None:
        # Not through sys.stdin, whose lock the interpreter needs when it exits after an error.
        with os.fdopen(sys.stdin.fileno(), closefd=False) as lines:
            for line in lines:
                on_line(line)
        os._exit(0)

    reader = threading.Thread(target=read, daemon=True)
    reader.start()
    return reader
