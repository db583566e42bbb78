"""Starts programs without the cost of importing their modules again.

A seed starts dozens of workers, and their imports would take far longer than their work. A fork has the modules
already, but a process with threads cannot fork safely, and the broker has threads. So a seed first forks a launcher,
which never has a second thread, and the launcher forks the workers.
"""

import logging
import multiprocessing
import os
import sys
from contextlib import suppress

_logger = logging.getLogger("worker")

FROZEN = "frozen"


class Launcher:
    """Create it before any thread. Each program gets the `inherited` arguments first."""

    def __init__(self, *inherited):
        self._connection, theirs = multiprocessing.Pipe()
        self._pid = fork(self._serve, theirs, inherited)
        theirs.close()

    def start(self, program, **options):
        """Start a program, and return its process id."""
        self._connection.send((program, options))
        return self._connection.recv()

    def changes(self):
        """Return the exit code, or `FROZEN`, of each process that has ended or was frozen since the last call."""
        self._connection.send(None)
        return self._connection.recv()

    def close(self):
        self._connection.close()
        os.waitpid(self._pid, 0)

    def _serve(self, connection, inherited):
        self._connection.close()
        with suppress(EOFError):
            while True:
                match connection.recv():
                    case program, options:
                        connection.send(fork(program, *inherited, **options))
                    case None:
                        connection.send(dict(_changes_of_children()))


def _changes_of_children():
    with suppress(ChildProcessError):
        while (change := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
            pid, status = change
            yield pid, FROZEN if os.WIFSTOPPED(status) else os.waitstatus_to_exitcode(status)


def fork(function, *arguments, **options):
    """Call a function in a new process, which exits with its result. Return the process id."""
    sys.stdout.flush()
    if pid := os.fork():
        return pid
    code = 1
    try:
        code = function(*arguments, **options) or 0
    except BaseException as error:
        _logger.critical("%r", error, exc_info=True)
    finally:
        sys.stdout.flush()
        os._exit(code)  # the child must not run its parent's cleanup
