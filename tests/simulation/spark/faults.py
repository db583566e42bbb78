"""Strikes the fault of a seed, while a task waits at the planned point.

- `kill`: the task's executor is killed. Spark starts another one.
- `files`: the shuffle files of one executor, or of both, are deleted.
- `blocks`: every second cached block is dropped, and shuffle files are deleted, so that its rows are computed again.
- `source`: one read fails midway.
- `source-down`: that read fails, and so does every later one of the run.
- `restart`: the brokers are killed, and return after a moment.
- `outage`: the brokers are killed, and return only when the run has ended.
"""

import os
import signal
import threading
from pathlib import Path

_RESTART_S = 0.5


class Fault:
    def __init__(self, plan, cluster, brokers, note):
        self.has_struck = False
        self._plan = plan
        self._cluster = cluster
        self._brokers = brokers
        self._note = note
        self._arrivals = 0
        self._is_over = False
        self._killed = []
        self._lock = threading.Lock()

    def meet(self, arrival):
        """Strike if this is the planned arrival. Return whether the task's read must fail."""
        with self._lock:
            if arrival.point != self._plan.point or self._is_over:
                return False
            self._arrivals += 1
            if self._arrivals != self._plan.arrival:
                return self.has_struck and self._plan.fault == "source-down"
            self.has_struck = self._strike(arrival)
            self._note("fault", self._plan.fault, f"at task {arrival.task} of stage {arrival.stage}")
            return self._plan.fault in {"source", "source-down"}

    def end(self):
        with self._lock:
            self._is_over = True
            while self._killed:
                self._killed.pop().restart()

    def _strike(self, arrival):
        """Return whether the fault found something to destroy."""
        match self._plan.fault:
            case "kill":
                os.kill(arrival.executor_pid, signal.SIGKILL)
            case "files":
                return self._delete_shuffle_files(arrival)
            case "blocks":
                self._delete_shuffle_files(arrival)
                return self._drop_blocks()
            case "restart":
                self._kill_brokers()
                threading.Timer(_RESTART_S, self.end).start()
            case "outage":
                self._kill_brokers()
        return True

    def _kill_brokers(self):
        for broker in self._brokers:
            broker.kill()
            self._killed.append(broker)

    def _delete_shuffle_files(self, arrival):
        folders = self._cluster.block_folders() if self._plan.everywhere else map(Path, arrival.folders.split(","))
        # A file with another suffix is still being written.
        files = [
            file for folder in folders for file in folder.glob("*/shuffle_*") if file.suffix in {".data", ".index"}
        ]
        for file in files:
            file.unlink(missing_ok=True)
        return bool(files)

    def _drop_blocks(self):
        names = {file.name for folder in self._cluster.block_folders() for file in folder.glob("*/rdd_*[13579]")}
        for name in names:
            self._cluster.remove_block(name)
        return bool(names)
