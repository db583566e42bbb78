"""A standalone Apache Spark cluster on loopback, with a master and two workers, run from PySpark's jars."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.peers.java_options import QUICK_START
from tests.peers.toolchain import require_tools
from tests.support.waiting import wait_until

START_SECONDS = 60
WORKER_COUNT = 2
_WORKER_HOSTS = ("127.0.0.1", "localhost")
"""Spark starts a speculative attempt only on a host with another name."""
_MASTER = "org.apache.spark.deploy.master.Master"
_WORKER = "org.apache.spark.deploy.worker.Worker"


class SparkCluster:
    """A context manager for the cluster. Each worker has one core and its own process group.

    Args:
        directory: the directory for the workers' files and for all logs.

    Raises:
        PeerMissingError: Java is not installed.
        RuntimeError: the cluster did not start. The message ends with its last output.

    Attributes:
        url: the URL of the master.
    """

    def __init__(self, directory: Path) -> None:
        require_tools("java")
        self._directory = directory
        self._processes: dict[str, subprocess.Popen[bytes]] = {}
        self.url = ""

    def __enter__(self) -> Self:
        try:
            self._start("master", [_MASTER, "--host", "127.0.0.1", "--port", "0", "--webui-port", "0"])
            self.url = self._wait("master", re.compile(r"spark://127\.0\.0\.1:\d+"))
            for number in range(WORKER_COUNT):
                place = ["--host", _WORKER_HOSTS[number], "--port", "0", "--webui-port", "0"]
                means = ["--cores", "1", "--memory", "768m", "--work-dir", str(self._directory / f"work-{number}")]
                self._start(f"worker-{number}", [_WORKER, *place, *means, self.url])
            for number in range(WORKER_COUNT):
                self._wait(f"worker-{number}", re.compile("Successfully registered with master"))
        except BaseException:
            self._stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stop()

    def executors_of(self, number: int) -> set[str]:
        """Return the ids of the executors that a worker has run."""
        return {path.name for path in (self._directory / f"work-{number}").glob("app-*/*")}

    def worker_pid(self, number: int) -> int:
        return self._processes[f"worker-{number}"].pid

    def kill_worker(self, number: int) -> None:
        """Kill a worker and all its executors with SIGKILL."""
        self._kill(f"worker-{number}")

    def _start(self, name: str, command: Sequence[str]) -> None:
        home = spark_home()
        inherited = {"JAVA_TOOL_OPTIONS": " ".join(QUICK_START)}  # for executors, which ignore Spark's own variables
        with (self._directory / f"{name}.log").open("wb") as log:
            self._processes[name] = subprocess.Popen(
                [home / "bin" / "spark-class", *command],
                env={**inherited, **os.environ, "SPARK_HOME": str(home), "SPARK_LOCAL_IP": "127.0.0.1"},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def _wait(self, name: str, pattern: re.Pattern[str]) -> str:
        log = self._directory / f"{name}.log"

        def found() -> str | None:
            match = pattern.search(log.read_text(errors="replace"))
            return match[0] if match else None

        process = self._processes[name]

        def failure() -> str:
            tail = "\n".join(log.read_text(errors="replace").splitlines()[-20:])
            return f"the {name} of Spark did not start:\n{tail}"

        wait_until(lambda: found() or process.poll() is not None, timeout_s=START_SECONDS, describe=failure)
        if (words := found()) is None:
            raise RuntimeError(failure())
        return words

    def _kill(self, name: str) -> None:
        process = self._processes.pop(name)
        os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def _stop(self) -> None:
        for name in list(self._processes):
            self._kill(name)


def spark_home() -> Path:
    """Return the directory with PySpark's jars and scripts."""
    import pyspark

    return Path(pyspark.__file__).parent


def python_without(package: str, directory: Path) -> Path:
    """Create a Python with all installed packages except one, like the Python on a cluster node.

    Args:
        package: text that appears in the names of the files to omit, including those of editable installations.
        directory: the directory in which to create it.
    """
    installed = directory / "site"
    installed.mkdir(parents=True)
    for entry in Path(spark_home()).parent.iterdir():
        if package not in entry.name:
            (installed / entry.name).symlink_to(entry)
    program = directory / "python"
    base = getattr(sys, "_base_executable", sys.executable)
    program.write_text(f'#!/bin/sh\nPYTHONPATH="$PYTHONPATH:{installed}" exec {base} "$@"\n')
    program.chmod(0o755)
    return program
