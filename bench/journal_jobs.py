"""Runs an `exactlog` command, timestamps its output and samples the memory of its process tree."""

import os
import signal
import subprocess
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path
from types import TracebackType
from typing import IO, Final, NamedTuple, Self

from bench.workloads import MeasurementError
from demo.served_broker import EXACTLOG

SAMPLE_S: Final = 0.2
WAIT_S_MAX: Final = 1_800.0
STOP_S_MAX: Final = 120.0
ERROR_LINES_SHOWN: Final = 15
JVM: Final = "java"


class Line(NamedTuple):
    """A line of output and the time when it was printed."""

    at_s: float
    text: str


class Resident(NamedTuple):
    """The memory of a process tree in MB, with shared pages counted once.

    Attributes:
        all_mb: the total.
        jvm_mb: the JVM's part, or 0 without a JVM.
    """

    all_mb: float
    jvm_mb: float


class Job:
    """A running command. As a context manager, it always ends the process tree.

    Attributes:
        began_s: the start time. All times come from `time.monotonic`.
        peak: the highest memory sample.
    """

    def __init__(self, *arguments: str) -> None:
        self.began_s = 0.0
        self.peak = Resident(0.0, 0.0)
        self._arguments = arguments
        self._stderr: list[Line] = []
        self._stdout: list[Line] = []
        self._new_line = threading.Condition()
        self._is_over = threading.Event()

    def __enter__(self) -> Self:
        self.began_s = time.monotonic()
        self._running = subprocess.Popen(
            [str(EXACTLOG), *self._arguments],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,  # keep Ctrl-C from the job; we stop it ourselves
        )
        assert self._running.stdout is not None
        assert self._running.stderr is not None
        watchers = (
            (self._note, (self._running.stderr, self._stderr)),
            (self._note, (self._running.stdout, self._stdout)),
        )
        self._threads = [threading.Thread(target=what, args=of, daemon=True) for what, of in watchers]
        self._threads.append(threading.Thread(target=self._sample, daemon=True))
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._is_over.set()
        if self._running.poll() is None:
            os.killpg(self._running.pid, signal.SIGKILL)  # include its JVM, which would otherwise linger
        self._running.wait()
        for thread in self._threads:
            thread.join()

    def wait_for_message(self, words: str) -> float:
        """Wait for `words` on standard error, and return the time when they first appeared.

        Raises:
            MeasurementError: the command exited first, or the wait timed out.
        """
        give_up_at = time.monotonic() + WAIT_S_MAX
        with self._new_line:
            while time.monotonic() < give_up_at:
                printed_at = next((line.at_s for line in self._stderr if words in line.text), None)
                if printed_at is not None:
                    return printed_at
                if self.has_ended:
                    break
                self._new_line.wait(SAMPLE_S)
        raise MeasurementError(f"{self._named} did not print {words!r}\n{self._stderr_tail()}")

    @property
    def has_ended(self) -> bool:
        """True if the command has exited."""
        return self._running.poll() is not None

    def wait(self) -> tuple[float, str]:
        """Wait for a successful exit. Return the time of the last output line, and the whole standard output.

        Raises:
            MeasurementError: the command failed or timed out.
        """
        try:
            code = self._running.wait(WAIT_S_MAX)
        except subprocess.TimeoutExpired:
            raise MeasurementError(f"{self._named} did not finish in time\n{self._stderr_tail()}") from None
        for thread in self._threads[:2]:
            thread.join()
        if code != 0 or not self._stdout:
            raise MeasurementError(f"{self._named} ended with {code}\n{self._stderr_tail()}")
        return self._stdout[-1].at_s, "".join(line.text for line in self._stdout)

    def stop(self) -> None:
        """Send SIGTERM and wait for the command to exit, with any exit code."""
        self._running.terminate()
        try:
            self._running.wait(STOP_S_MAX)
        except subprocess.TimeoutExpired:
            raise MeasurementError(f"{self._named} did not stop in time\n{self._stderr_tail()}") from None

    def require_running(self) -> None:
        """Raise MeasurementError if the command has exited."""
        if self.has_ended:
            raise MeasurementError(f"{self._named} has ended\n{self._stderr_tail()}")

    @property
    def _named(self) -> str:
        return f"exactlog {' '.join(self._arguments)}"

    def _stderr_tail(self) -> str:
        return "".join(line.text for line in self._stderr[-ERROR_LINES_SHOWN:])

    def _note(self, stream: IO[str], lines: list[Line]) -> None:
        for text in stream:
            with self._new_line:
                lines.append(Line(time.monotonic(), text))
                self._new_line.notify_all()
        stream.close()

    def _sample(self) -> None:
        while not self._is_over.wait(SAMPLE_S) and not self.has_ended:
            self.peak = max(self.peak, resident_of_family(self._running.pid))


def resident_of_family(pid: int) -> Resident:
    """Return the current memory of a process and its descendants, or zeros if it has exited."""
    parents, names = {}, {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            before, _, after = (entry / "stat").read_text().rpartition(")")
        except OSError:  # the process has exited
            continue
        parents[int(entry.name)] = int(after.split()[1])
        names[int(entry.name)] = before.partition("(")[2]
    all_mb = jvm_mb = 0.0
    for member in family_of(pid, parents):
        try:
            of_member = proportional_mb(member)
        except OSError:  # the process has exited
            continue
        all_mb += of_member
        jvm_mb += of_member if names.get(member) == JVM else 0
    return Resident(all_mb, jvm_mb)


def proportional_mb(pid: int) -> float:
    """Return a process's proportional set size in MB, which divides shared pages among their users.

    Raises:
        OSError: the process has exited.
    """
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    kilobytes = next((line.split()[1] for line in lines if line.startswith("Pss:")), "0")
    return int(kilobytes) * 1024 / 1e6


def family_of(pid: int, parents: Mapping[int, int]) -> Sequence[int]:
    """Return a process and all its descendants, given a map from each pid to its parent."""
    children = defaultdict(list)
    for child, parent in parents.items():
        children[parent].append(child)
    members, waiting = [], [pid]
    while waiting:
        member = waiting.pop()
        members.append(member)
        waiting += children[member]
    return members
