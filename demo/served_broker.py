"""Runs `exactlog serve` as a child process that can be killed and restarted on the same port."""

import json
import os
import selectors
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import MappingProxyType, TracebackType
from typing import IO, Any, Self

from demo.ports import reserve_ports
from demo.story import DemoFailedError
from demo.waiting import SAMPLE_SECONDS, IdleTimer

EXACTLOG = Path(sys.executable).with_name("exactlog")
READY_IDLE_SECONDS_MAX = 30
STOP_SECONDS_MAX = 10


class NotReadyError(DemoFailedError):
    """The broker did not become ready.

    Attributes:
        was_killed: whether it died from a SIGKILL that this class did not send.
    """

    def __init__(self, message: str, *, was_killed: bool) -> None:
        super().__init__(message)
        self.was_killed = was_killed


class ServedBroker:
    """A broker process on one data directory. As a context manager, it always ends the process.

    Args:
        port: 0 reserves a free port, so that no other socket takes it during a restart.
        command: the command that runs `exactlog`. The default is the one in this environment.
        environment: additional environment variables.

    Attributes:
        port: the listening port, which a restart keeps.
        ready: the broker's ready line, with `version`, `pid`, `flush_mode` and other keys.
        start_seconds: the time from the last launch to its ready line.
    """

    def __init__(
        self,
        data_directory: Path,
        *,
        log: Path,
        options: Sequence[str] = (),
        port: int = 0,
        command: Sequence[str] = (str(EXACTLOG),),
        environment: Mapping[str, str] = MappingProxyType({}),
    ) -> None:
        self.port = port or reserve_ports(1)[0]
        self.ready: dict[str, Any] = {}
        self.start_seconds = 0.0
        self._data_directory = data_directory
        self.log = log
        self._options = options
        self._command = command
        self._environment = dict(environment)
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def address(self) -> str:
        """The value for `bootstrap.servers`."""
        return f"127.0.0.1:{self.port}"

    @property
    def has_ended(self) -> bool:
        """True if the process is not running."""
        return self._process is None or self._process.poll() is not None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def start(self, *, kill_at: str | None = None) -> None:
        """Start the broker.

        Args:
            kill_at: a crash point at which the broker kills itself (`EXACTLOG_KILL_AT`).

        Raises:
            NotReadyError: the broker did not become ready.
        """
        began = time.monotonic()
        where = ("--data-dir", str(self._data_directory), "--port", str(self.port))
        environment = os.environ | self._environment | ({} if kill_at is None else {"EXACTLOG_KILL_AT": kill_at})
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._command, "serve", *where, "--print-ready", "json", *self._options],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment,
                start_new_session=True,  # keep Ctrl-C from the broker; we stop it ourselves
            )
        assert self._process.stdout is not None
        self.ready = self._wait_ready(self._process.stdout)
        self.port = int(self.ready["port"])
        self.start_seconds = time.monotonic() - began

    def kill(self) -> None:
        """Kill the broker with SIGKILL."""
        if self._process is not None:
            self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Stop the broker with SIGTERM, or with SIGKILL after a timeout."""
        if self._process is not None:
            self._end(signal.SIGTERM)

    def wait_killed(self) -> None:
        """Wait for the broker to die from a SIGKILL sent by something else, such as a crash point.

        Raises:
            DemoFailedError: the broker kept running, or exited in another way.
        """
        code = self._wait_ended()
        if code is None:
            self.kill()
        if code != -signal.SIGKILL:
            story = self.log.read_text(errors="replace").strip()
            raise DemoFailedError(f"the broker was not killed, its exit code is {code}; its log:\n{story}")

    def _wait_ready(self, output: IO[bytes]) -> dict[str, Any]:
        """Read the ready line, and kill a broker that has stopped working without printing it."""
        timer, is_late = IdleTimer(READY_IDLE_SECONDS_MAX), False
        with selectors.DefaultSelector() as selector:
            selector.register(output, selectors.EVENT_READ)
            while not is_late and not selector.select(SAMPLE_SECONDS):
                is_late = timer.has_expired()
        line = b"" if is_late else output.readline()
        try:
            ready = json.loads(line)
        except ValueError:
            ready = {}
        if ready.get("event") != "ready":
            was_killed = not line and not is_late and self._wait_ended() == -signal.SIGKILL
            self.kill()
            story = self.log.read_text(errors="replace").strip()
            said = f"{line.decode(errors='replace')}{story}"
            raise NotReadyError(f"the broker did not start; its output:\n{said}", was_killed=was_killed)
        return dict(ready)

    def _wait_ended(self) -> int | None:
        """Wait for the process and return its exit code, or None on timeout."""
        assert self._process is not None
        try:
            return self._process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            return None

    def _end(self, how: signal.Signals) -> None:
        process, self._process = self._process, None
        assert process is not None
        process.send_signal(how)
        try:
            process.wait(STOP_SECONDS_MAX)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        if process.stdout is not None:
            process.stdout.close()
