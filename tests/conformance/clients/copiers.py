"""Subprocesses that copy a topic in transactions. A test steps them through each transaction or kills them."""

import base64
import json
import signal
import subprocess
import tempfile
import threading

from tests.peers import PROJECT

PATIENCE_S = 60
"""Long enough for a session timeout and for startup on a busy machine."""


class Copier:
    """A context manager for one copier process. The process is killed on exit."""

    def __init__(self, command, how):
        self._complaints = tempfile.TemporaryFile()  # noqa: SIM115  closed with the process
        self._process = subprocess.Popen(
            [*command, json.dumps(how._asdict())],
            cwd=PROJECT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._complaints,
            encoding="utf-8",
        )

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.kill()
        self._process.stdin.close()
        self._process.stdout.close()
        self._complaints.close()

    def wait_until_open(self):
        """Wait until the broker has all writes of an open transaction, and return its values."""
        return [base64.b64decode(value) for value in self._told("open")]

    def copy_some(self):
        """Let the process write and commit one transaction, and return its values."""
        values = self.wait_until_open()
        self._process.stdin.write("\n")
        self._process.stdin.flush()
        assert self._told("committed") == len(values)
        return values

    def kill(self):
        """Kill the process with SIGKILL."""
        self._process.send_signal(signal.SIGKILL)
        self._process.wait()

    def _told(self, what):
        out_of_patience = threading.Timer(PATIENCE_S, self._process.kill)
        out_of_patience.start()
        line = self._process.stdout.readline()
        out_of_patience.cancel()
        assert line, self._story()
        return json.loads(line)[what]

    def _story(self):
        self._process.wait()
        self._complaints.seek(0)
        return f"exit code {self._process.returncode}\n" + self._complaints.read()[-4_000:].decode(errors="replace")
