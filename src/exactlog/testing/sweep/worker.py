"""A worker process of a sweep, together with its children."""

import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from time import sleep
from typing import Final, NamedTuple

from exactlog.testing.sweep.timeline import LINE_LENGTH_MAX, Timeline, now_s

_READ_BYTES: Final = 2**20
_STOP_TIMEOUT_S: Final = 5.0
_STOP_POLL_S: Final = 0.001
_WATCHDOG: Final = 'read -r line; kill -s KILL -- "-$0"'
"""Kills a process group when its input ends, which also happens if pytest itself is killed."""


class Command(NamedTuple):
    arguments: Sequence[str | os.PathLike[str]]
    environment: Mapping[str, str]
    directory: str | os.PathLike[str] | None


class Worker:
    """Runs a command in its own process group, so that signals also reach a program behind a script or `go run`."""

    def __init__(self, name: str, command: Command, timeline: Timeline) -> None:
        self.name = name
        self._timeline = timeline
        self._partial_line = b""
        self._is_closed = False
        self._process = subprocess.Popen(  # noqa: S603  the test's own command
            command.arguments,
            env={"PYTHONUNBUFFERED": "1", **command.environment, "WORKER_NAME": name},
            cwd=command.directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            start_new_session=True,
        )
        assert self._process.stdout is not None
        self._output = self._process.stdout
        os.set_blocking(self._output.fileno(), False)
        self._watchdog = subprocess.Popen(  # noqa: S603
            ["/bin/sh", "-c", _WATCHDOG, str(self._process.pid)], stdin=subprocess.PIPE, start_new_session=True
        )
        timeline.add_step(f"{name} starts")

    def send_signal(self, number: signal.Signals) -> None:
        if not self._is_closed:
            with suppress(ProcessLookupError, PermissionError):  # macOS reports the latter for a group that has exited
                os.killpg(self._process.pid, number)
            if number == signal.SIGSTOP:
                self._wait_until_stopped()

    def is_running(self) -> bool:
        """Copy new output to the timeline, and return whether the process still runs."""
        self._read_output()
        return self._process.poll() is None

    def close(self) -> None:
        """Kill whatever remains of the process group. Calling it again does nothing."""
        if self._is_closed:
            return
        self.send_signal(signal.SIGKILL)
        self._is_closed = True
        self._watchdog.kill()
        self._watchdog.communicate()
        status = self._process.wait()
        self._read_output()
        if self._partial_line:
            self._add_line(self._partial_line)
        self._output.close()
        ending = f"exited with status {status}" if status >= 0 else f"was ended by signal {-status}"
        self._timeline.add_step(f"{self.name} {ending}")

    def _wait_until_stopped(self) -> None:
        """Wait for SIGSTOP to take effect, which it does only when one particular thread gets a processor.

        On a busy machine, the client's other threads would meanwhile see the fault, and reconnect or retry.
        """
        deadline_s = now_s() + _STOP_TIMEOUT_S
        changes = os.WSTOPPED | os.WEXITED | os.WNOHANG | os.WNOWAIT
        with suppress(ChildProcessError):  # the process has ended, and `is_running` has seen that
            while os.waitid(os.P_PID, self._process.pid, changes) is None and now_s() < deadline_s:
                sleep(_STOP_POLL_S)

    def _read_output(self) -> None:
        with suppress(BlockingIOError):
            *lines, rest = (self._partial_line + os.read(self._output.fileno(), _READ_BYTES)).split(b"\n")
            self._partial_line = rest[:LINE_LENGTH_MAX]
            for line in lines:
                self._add_line(line)

    def _add_line(self, line: bytes) -> None:
        self._timeline.add_detail(self.name, line.decode(errors="replace"))
