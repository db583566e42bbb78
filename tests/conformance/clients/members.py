"""Group members that run as subprocesses, which a test can start, stop, kill and observe."""

import base64
import json
import os
import signal
import subprocess
import tempfile
import threading
import time

from tests.peers import PROJECT

PATIENCE_S = 60
"""Long enough for a session timeout and for startup on a busy machine."""


class Member:
    """One member process, and the state built from its events.

    Attributes:
        client_id: the member's name within the group.
        owned: its currently assigned partitions.
        records: the topic, partition, offset and value of every record that it consumed.
        rebalances: its rebalance events in order, each as (kind, partitions).
        committed: the number of records that it committed, if the client reports commits.
    """

    def __init__(self, command, wanted, changed):
        self.client_id = wanted.client_id
        self.owned, self.records, self.rebalances, self.committed = set(), [], [], 0
        self._began, self._told = time.monotonic(), []
        self._changed = changed
        self._complaints = tempfile.TemporaryFile()  # noqa: SIM115  closed with the member
        self._process = subprocess.Popen(
            [*command, json.dumps(wanted._asdict())],
            cwd=PROJECT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._complaints,
            encoding="utf-8",
            start_new_session=True,  # so that killing the process group also kills its children
        )
        self._listener = threading.Thread(target=self._listen, daemon=True)
        self._listener.start()

    def _listen(self):
        for line in self._process.stdout:
            ((what, told),) = json.loads(line).items()
            shown = [place[:3] for place in told] if what == "records" else told
            self._told.append(f"{time.monotonic() - self._began:.1f} s: {what} {shown}")
            with self._changed:
                self._learn(what, told)
                self._changed.notify_all()

    def _learn(self, what, told):
        match what:
            case "assigned":
                self.owned |= {tuple(partition) for partition in told}
                self.rebalances.append((what, {tuple(partition) for partition in told}))
            case "revoked" | "lost":
                self.owned -= {tuple(partition) for partition in told}
                self.rebalances.append((what, {tuple(partition) for partition in told}))
            case "records":
                self.records += [(*place, base64.b64decode(value)) for *place, value in told]
            case "committed":
                self.committed += told

    @property
    def is_running(self):
        return self._process.poll() is None

    def leave(self):
        """Make the member close its consumer, and wait for it to exit."""
        self._process.stdin.close()
        exit_code = self._process.wait(PATIENCE_S)
        assert exit_code == 0, self.story()
        self._end()

    def kill(self):
        """Kill the member with SIGKILL, so that it does not leave the group."""
        os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._process.stdin.close()
        self._end()

    def _end(self):
        self._listener.join()
        self._process.stdout.close()
        self._complaints.close()
        with self._changed:
            self.owned = set()

    def story(self):
        """Return the member's recent events and standard error, for a failure message."""
        complaints = b""
        if not self._complaints.closed:
            self._complaints.seek(0)
            complaints = self._complaints.read()[-4_000:]
        state = f"exit code {self._process.poll()}, {time.monotonic() - self._began:.1f} s old"
        counts = f"{len(self.records)} records, {self.committed} committed"
        told = [f"{self.client_id} ({state}): {counts}", *self._told[-40:], complaints.decode(errors="replace")]
        return "\n".join(told)


class Members:
    """The members of one group. Members that still run on exit are killed."""

    def __init__(self):
        self._changed = threading.Condition()
        self._members = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for member in self._members:
            if member.is_running:
                member.kill()
            elif not member._process.stdin.closed:
                member._process.stdin.close()
                member._end()

    def join(self, command, wanted):
        """Start a member."""
        self._members.append(Member(command, wanted, self._changed))
        return self._members[-1]

    @property
    def records(self):
        """The records consumed by all members, including those that have exited."""
        return [record for member in self._members for record in member.records]

    def wait_until(self, condition, patience_s=PATIENCE_S):
        """Wait until the members' events make the condition true."""
        deadline = time.monotonic() + patience_s
        with self._changed:
            while not condition():
                left = deadline - time.monotonic()
                assert left > 0, "timed out waiting for the condition:\n" + "\n".join(
                    member.story() for member in self._members
                )
                self._changed.wait(min(left, 0.2))
