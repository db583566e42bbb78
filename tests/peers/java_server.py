"""The base class of the Java servers that tests start. It manages the process and its folder."""

import shutil
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import ClassVar, Self

from tests.peers.probe import NoResponseError

LINES_TOLD = 20


class JavaServer:
    """A context manager for one running server.

    Attributes:
        pid: the id of the Java process.
        remove_folder: the function that disposes of the server's folder after it stops.
    """

    name: ClassVar[str]
    logs: ClassVar[tuple[str, ...]]
    """The log files, relative to the server's folder. The first one receives standard output."""
    stop_seconds: ClassVar[int]

    pid: int

    def __init__(self) -> None:
        self._folder: Path | None = None
        self._process: subprocess.Popen[bytes] | None = None
        self.remove_folder: Callable[[Path], None] = partial(shutil.rmtree, ignore_errors=True)

    def jars(self) -> Path:
        """Return the folder with the server's jars. Raises the errors of `tests.peers.jars.jars_of_pom`."""
        raise NotImplementedError

    def start(self, jars: Path, folder: Path) -> None:
        """Start the server in an empty folder with `run`, and wait until it responds.

        Raises:
            NoResponseError: the server did not start.
        """
        raise NotImplementedError

    def __enter__(self) -> Self:
        jars = self.jars()
        self._folder = Path(tempfile.mkdtemp(prefix=f"{self.name.lower().replace(' ', '-')}-"))
        try:
            self.start(jars, self._folder)
        except NoResponseError as error:
            log_tail = self._log_tail()
            self._remove()
            raise RuntimeError(f"{self.name} did not start: {error}\n{log_tail}") from error
        except BaseException:
            self._remove()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._remove()

    def run(self, command: Sequence[str]) -> None:
        """Start the process, with its output in the first log file."""
        assert self._folder is not None
        with (self._folder / self.logs[0]).open("ab") as output:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # keep Ctrl-C from the server, so that it is stopped cleanly
            )
        self.pid = self._process.pid

    @property
    def has_ended(self) -> bool:
        """Whether the process is not running."""
        return self._process is None or self._process.poll() is not None

    def kill(self) -> None:
        """Send SIGKILL and keep the server's folder."""
        assert self._process is not None
        self._process.kill()
        self._process.wait()

    def _log_tail(self) -> str:
        lines: list[str] = []
        for name in self.logs:
            path = (self._folder or Path()) / name
            if path.exists():
                lines += path.read_text(errors="replace").splitlines()[-LINES_TOLD:]
        return "\n".join(lines)

    def _remove(self) -> None:
        """Stop the process and remove its folder."""
        if self._process is not None:
            self._process.terminate()
            try:
                self._process.wait(timeout=self.stop_seconds)
            except subprocess.TimeoutExpired:
                self.kill()
            self._process = None
        if self._folder is not None:
            self.remove_folder(self._folder)
            self._folder = None
