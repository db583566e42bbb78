"""Waits that distinguish a slow machine from a hang.

No time limit suits every machine, because a step of 20 seconds can take ten minutes on a busy one. Processor time does
not help either, because a starved process gets as little as one that only polls. But a starved process is *runnable*,
and a hung one sleeps. So only the time in which all child processes sleep counts toward a limit. The price is that a
child in an endless computation is waited for until Ctrl-C.
"""

import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from demo.story import DemoFailedError
from exactlog.demo.child_program import ChildProgram

IDLE_SECONDS_MAX: Final = 120
SAMPLE_SECONDS: Final = 1.0
POLL_SECONDS: Final = 0.05
_WORKING_STATES: Final = ("R", "D", "U")  # runnable, or waiting for the disk on Linux and on macOS


class IdleTimer:
    """A timeout that runs only while no descendant of this process works. Ask it at least once a second."""

    def __init__(self, seconds: float = IDLE_SECONDS_MAX) -> None:
        self.seconds = seconds
        self._idle_seconds = 0.0
        self._sampled_at = time.monotonic()

    def has_expired(self) -> bool:
        if time.monotonic() - self._sampled_at >= SAMPLE_SECONDS:
            if not _is_any_descendant_working():
                self._idle_seconds += SAMPLE_SECONDS
            self._sampled_at = time.monotonic()
        return self._idle_seconds >= self.seconds

    def check(self, what: str) -> None:
        """Raise `DemoFailedError` if the timer has expired during the wait for `what`."""
        if self.has_expired():
            raise DemoFailedError(f"the demo's processes were idle for {self.seconds:g} s while it waited for {what}")


def wait_until(
    until: Callable[[], bool],
    what: str,
    on_poll: Callable[[], None] = lambda: None,
    *,
    needs: Sequence[ChildProgram] = (),
    idle_seconds_max: float = IDLE_SECONDS_MAX,
) -> None:
    """Poll until the condition `until` holds, calling `on_poll` between polls.

    Raises:
        DemoFailedError: a process in `needs` has ended, or all processes have stopped working.
    """
    timer = IdleTimer(idle_seconds_max)
    while not until():
        for process in needs:
            if process.has_ended:
                raise DemoFailedError(f"a process exited with {process.exit_code} while the demo waited for {what}")
        on_poll()
        time.sleep(POLL_SECONDS)
        timer.check(what)


def _is_any_descendant_working() -> bool:
    processes = list(_stats("[0-9]*") if sys.platform == "linux" else _listed_by_ps())
    generation = {os.getpid()}
    while children := {pid: state for pid, parent, state in processes if parent in generation}:
        # Linux reports only the state of the main thread, which sleeps in a working JVM.
        of_threads = [state for pid in children for _, _, state in _stats(f"{pid}/task/*")]
        if any(state.startswith(_WORKING_STATES) for state in (*children.values(), *of_threads)):
            return True
        generation = set(children)
    return False


def _stats(pattern: str) -> Iterator[tuple[int, int, str]]:
    """Yield the id, the parent's id and the state of each process or thread whose folder in /proc matches."""
    with suppress(OSError):  # a process may exit at any time
        for folder in Path("/proc").glob(pattern):
            with suppress(OSError):
                state, parent, *_ = (folder / "stat").read_bytes().rpartition(b")")[2].split()
                yield int(folder.name), int(parent), state.decode()


def _listed_by_ps() -> Iterator[tuple[int, int, str]]:
    command = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "state="]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as ps:
        rows = map(str.split, ps.communicate()[0].splitlines())
    return ((int(pid), int(parent), state) for pid, parent, state in rows if int(pid) != ps.pid)
