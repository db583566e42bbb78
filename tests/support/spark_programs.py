"""A Spark driver program and its child processes, which a test can kill separately or together and restart."""

import contextlib
import json
import os
import re
import resource
import signal
import subprocess
import sys
from pathlib import Path

from tests.peers import PROJECT

WORKER = re.compile(rb"pyspark[._]daemon")
JVM = b"java"


class SparkProgram:
    """A context manager that runs a module of `tests.support` with one JSON argument.

    Attributes:
        output: the file that collects the program's output across restarts.
    """

    def __init__(self, module, order, *, output):
        self.output = Path(output)
        self._command = [sys.executable, "-m", module, json.dumps(order)]
        self._process = None
        self._groups = []

    def __enter__(self):
        self.start()
        return self

    def __exit__(self, *error):
        self.stop()

    @property
    def has_ended(self):
        return self._process.poll() is not None

    def start(self):
        with self.output.open("ab") as output:
            self._process = subprocess.Popen(
                self._command,
                cwd=PROJECT,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # so that its whole process group can be killed
            )
        self._groups.append(self._process.pid)

    def wait(self, timeout_s):
        """Wait for the program to exit, and return its exit code."""
        return self._process.wait(timeout_s)

    def kill(self):
        """Send SIGKILL to the driver only. Its JVM notices and exits later."""
        self._process.kill()
        self._process.wait()

    def kill_jvm(self):
        """Send SIGKILL to the JVM, and return whether one was running."""
        return _kill(
            [pid for pid in _descendants_of(self._process.pid) if _command_of(pid).split(b"\0")[0].endswith(JVM)][:1]
        )

    def kill_workers(self):
        """Send SIGKILL to all Python workers, and return whether there were any.

        This includes the workers that run tasks and those in which the driver plans and commits.
        """
        return _kill([pid for pid in workers_of(self._process.pid) if WORKER.search(_command_of(_parent_of(pid)))])

    def told(self):
        """Return the events that the program has printed."""
        lines = self.output.read_text(errors="replace").splitlines()
        return [json.loads(line) for line in lines if line.startswith('{"event"')]

    def stop(self):
        """Kill all processes that any run of the program started."""
        for group in self._groups:
            try:
                os.killpg(group, signal.SIGKILL)
            except ProcessLookupError:
                continue
        self._process.wait()


@contextlib.contextmanager
def files_of_workers_bounded(size):
    """Limit the size of files that this process's Spark workers can write, to simulate a full disk."""
    pids = workers_of(os.getpid())
    bounds = {pid: resource.prlimit(pid, resource.RLIMIT_FSIZE) for pid in pids}
    for pid, (_, hard) in bounds.items():
        resource.prlimit(pid, resource.RLIMIT_FSIZE, (size, hard))
    try:
        yield
    finally:
        for pid, bound in bounds.items():
            with contextlib.suppress(ProcessLookupError):
                resource.prlimit(pid, resource.RLIMIT_FSIZE, bound)


def kill_executors_of(pid):
    """Send SIGKILL to the executors of a cluster's worker, and return whether there were any."""
    return _kill([below for below in _descendants_of(pid) if b"ExecutorBackend" in _command_of(below)])


def workers_of(pid):
    """Return the ids of the Python workers and their daemons below a process."""
    return [below for below in _descendants_of(pid) if WORKER.search(_command_of(below))]


def _descendants_of(pid):
    children = {}
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            children.setdefault(_parent_of(int(entry.name)), []).append(int(entry.name))
    seen, waiting = [], [pid]
    while waiting:
        below = children.get(waiting.pop(), [])
        seen += below
        waiting += below
    return seen


def _kill(pids):
    """Kill the processes, and return whether any of them existed."""
    killed = 0
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
            killed += 1
    return killed > 0


def _command_of(pid):
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:  # the process has exited
        return b""


def _parent_of(pid):
    try:
        return int(Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[1])
    except OSError:  # the process has exited
        return 0
