"""Keeps the workers running, as an operator would, and fails the seed if one ends without a reason."""

import logging
import os
import random
import signal
import time
from contextlib import suppress

from tests.simulation.processor import programs
from tests.simulation.processor.launcher import FROZEN
from tests.simulation.processor.plan import TIMEOUT_S

_logger = logging.getLogger("search")

_POLL_S = 0.1
_EXPECTED_EXITS = {0, -signal.SIGKILL, -signal.SIGTERM, programs.NEEDS_REFILL, programs.NEEDS_NEW_CLIENTS}


class Supervisor:
    """The worker processes of one seed.

    Attributes:
        running: the process id of each worker, by its name. The name is also its client id.
        has_positions: whether the group has stored a position in its database, which `refill=True` needs.
        was_restored: whether the database has ever gone back.
        release: the changes to the plan with which workers start from now on.
    """

    def __init__(self, plan, launcher, counts, *, servers, url):
        self.names = ["a", "b", "c"][: plan.workers]
        self.running = {}
        self.has_positions = False
        self.was_restored = False
        self.release = {}
        self._plan = plan
        self._launcher = launcher
        self._counts = counts
        self._servers = servers
        self._url = url
        self._stopped = set()
        self._thaw_at = {}
        self._exit_codes = {}
        self._random = random.Random(f"protocols {plan.seed}")
        self._protocols = {}

    def start_all(self, *, refill=False):
        """Start the workers that are not running."""
        self._stopped.clear()
        for name in self.names:
            if name not in self.running:
                self._start(name, refill=refill)

    def stop(self, names, number):
        """Send these workers a signal, and restart none of them."""
        self._stopped.update(names)
        for name in names:
            self.send(name, number)

    def restart(self, name):
        """Stop a worker, and wait until its successor has been started."""
        pid = self.running[name]
        while self.running[name] == pid:
            self.send(name, signal.SIGTERM)
            self.watch(3 * _POLL_S)

    def stop_all(self, number):
        self.stop(self.names, number)

    def kill_all(self):
        self.stop_all(signal.SIGKILL)
        while self.running:
            self.watch(_POLL_S)

    def send(self, name, number):
        """Send a signal. The broker's thread may call this too."""
        if pid := self.running.get(name):
            with suppress(ProcessLookupError):
                os.kill(pid, number)

    def redrive(self):
        """Run `exactlog group redrive`, and return its exit code."""
        pid = self._launcher.start(programs.run_redrive, servers=self._servers)
        while pid not in self._exit_codes:
            self.watch(_POLL_S)
        return self._exit_codes.pop(pid)

    def watch(self, seconds):
        """Let time pass, while ended workers restart and frozen ones continue."""
        end = time.monotonic() + seconds
        while True:
            time.sleep(min(seconds, 3 * _POLL_S))
            self._note_changes()
            for name, pid in list(self.running.items()):
                if pid in self._exit_codes:
                    self._replace(name, self._exit_codes.pop(pid))
                elif pid in self._thaw_at and time.monotonic() >= self._thaw_at[pid]:
                    _logger.info("Worker %s continues.", name)
                    del self._thaw_at[pid]
                    self.send(name, signal.SIGCONT)
            if time.monotonic() >= end:
                return

    def _note_changes(self):
        for pid, change in self._launcher.changes().items():
            if change == FROZEN:
                self._counts["frozen workers"] += 1
                self._thaw_at[pid] = time.monotonic() + random.uniform(0.8, 2) * TIMEOUT_S
            else:
                self._exit_codes[pid] = change

    def _replace(self, name, code):
        del self.running[name]
        _logger.info("Worker %s has exited with %d.", name, code)
        assert code in _EXPECTED_EXITS, f"a worker failed: {name} exited with {code}"
        needs_refill = code == programs.NEEDS_REFILL
        assert self.was_restored or not needs_refill, f"a worker asked for a needless refill: {name}"
        if name not in self._stopped:
            self._counts["restarted workers"] += 1
            self._start(name, refill=needs_refill or (self._plan.keeps_refill and self.has_positions))

    def _start(self, name, *, refill):
        options = {"servers": self._servers, "name": name}
        protocol = self._protocols[name] = self._next_protocol()
        if self._plan.kind == "blocks":
            self.running[name] = self._launcher.start(programs.run_blocks, **options)
        else:
            options |= {"url": self._url, "refill": refill, "protocol": protocol, "release": self.release}
            self.running[name] = self._launcher.start(programs.run_processor, **options)
        _logger.info(
            "Worker %s is process %d, with %s, refill=%s and %s.",
            *(name, self.running[name], protocol, refill, self.release),
        )

    def _next_protocol(self):
        """Prefer a protocol that no running worker has, so that the group is usually mixed."""
        used = {self._protocols[name] for name in self.running}
        [protocol] = self._random.choices(
            self._plan.protocols, [1 if each in used else 5 for each in self._plan.protocols]
        )
        return protocol
