"""The systems under test. Each runs as a server on a free loopback port, with its own folder."""

import atexit
import json
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path
from types import TracebackType
from typing import Protocol, Self

from demo.served_broker import EXACTLOG, ServedBroker
from tests.peers import PROJECT
from tests.peers.apache_kafka import ApacheKafka
from tests.peers.probe import resident_mb, wait_for_metadata

KAFKA_HEAP = "1g"  # the default of Kafka's start script

# Times an embedded broker from the first import to the first Metadata response, excluding interpreter startup.
EMBEDDED_START = """
import json, time
began = time.perf_counter()
from exactlog.testing import Broker
from tests.peers.probe import wait_for_metadata
import os
with Broker() as broker:
    wait_for_metadata(broker.port, pid=os.getpid())
    print(json.dumps(round((time.perf_counter() - began) * 1000)))
"""


class System(Protocol):
    """A running server."""

    address: str
    pid: int
    start_ms: int
    """The time from process start to the first Metadata response that lists a broker."""

    def kill_and_restart_ms(self) -> int:
        """Kill the server with SIGKILL and restart it on the same data. Return the startup time, as in `start_ms`."""

    def __enter__(self) -> Self: ...

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...


@dataclass(frozen=True)
class SystemKind:
    """A system to measure: its name in the tables, and how to start it."""

    name: str
    options: tuple[str, ...] | None
    """Options for `exactlog serve`. None selects Apache Kafka, which acknowledges from the page cache."""
    python: Path | None = None
    """Another interpreter to run exactlog with. It uses this environment's packages."""

    def start(self) -> System:
        """Return a new server with no data."""
        return KafkaServer() if self.options is None else ExactlogServer(self.options, python=self.python)


KAFKA = SystemKind("Apache Kafka 4.4.0", None)
EXACTLOG_NONE = SystemKind("exactlog, none", ("--flush-mode", "none"))
EXACTLOG_COMMIT = SystemKind("exactlog, commit", ("--flush-mode", "commit"))
EXACTLOG_FILES = SystemKind("exactlog, commit on files", ("--flush-mode", "commit", "--set", "commit.engine=files"))
ALL_SYSTEMS = (KAFKA, EXACTLOG_NONE, EXACTLOG_COMMIT, EXACTLOG_FILES)


class KafkaServer:
    """Apache Kafka with its default settings, except for `properties`."""

    def __init__(self, properties: Mapping[str, str] | None = None) -> None:
        self._broker = ApacheKafka(heap=KAFKA_HEAP, properties=properties)
        self._broker.remove_folder = remove_at_exit

    def __enter__(self) -> Self:
        self._broker.__enter__()
        self.address = self._broker.bootstrap_servers
        self.pid = self._broker.pid
        self.start_ms = self._broker.start_times.metadata_ms
        return self

    def kill_and_restart_ms(self) -> int:
        self._broker.kill_and_restart()
        self.pid = self._broker.pid
        return self._broker.start_times.metadata_ms

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._broker.__exit__(kind, error, trace)


class ExactlogServer:
    """`exactlog serve` as a new process, optionally with another interpreter or the source of another checkout."""

    def __init__(self, options: tuple[str, ...], *, python: Path | None = None, checkout: Path = PROJECT) -> None:
        self._options = options
        self._command: tuple[str, ...] = (str(EXACTLOG),)
        self._environment: dict[str, str] = {}
        if python is not None or checkout != PROJECT:
            self._command = (str(python or sys.executable), "-m", "exactlog.cli.main")
            self._environment = {"PYTHONPATH": os.pathsep.join([str(checkout / "src"), sysconfig.get_path("purelib")])}
        self._stack = ExitStack()

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            folder = Path(tempfile.mkdtemp(prefix="exactlog-bench-"))
            remove_at_exit(folder)
            broker = self._broker = stack.enter_context(
                ServedBroker(
                    folder / "data",
                    log=folder / "broker.log",
                    options=self._options,
                    command=self._command,
                    environment=self._environment,
                )
            )
            self.address = broker.address
            self.http_url = broker.ready.get("http_url")
            self.pid = int(broker.ready["pid"])
            self.start_ms = wait_for_metadata(broker.port, pid=self.pid).metadata_ms
            self._stack = stack.pop_all()
        return self

    def kill_and_restart_ms(self) -> int:
        self._broker.kill()
        self._broker.start()
        self.pid = int(self._broker.ready["pid"])
        return wait_for_metadata(self._broker.port, pid=self.pid).metadata_ms

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()


def run_by(python: Path, kinds: Sequence[SystemKind]) -> list[SystemKind]:
    """Return the same systems, with exactlog run by another interpreter.

    Raises:
        ValueError: its minor version differs, so it cannot use this environment's packages.
    """
    minor_version = subprocess.run(
        [str(python), "-c", "import sys; print(*sys.version_info[:2])"], capture_output=True, check=True, text=True
    ).stdout.split()
    if minor_version != [str(number) for number in sys.version_info[:2]]:
        raise ValueError(f"{python} is Python {'.'.join(minor_version)}: it cannot use the packages of this one")
    return [kind if kind is KAFKA else replace(kind, python=python) for kind in kinds]


def remove_at_exit(folder: Path) -> None:
    """Delete the folder at exit, because ext4 creates files slowly just after many were deleted."""
    atexit.register(shutil.rmtree, folder, ignore_errors=True)


def embedded_start_ms() -> int:
    """Return the time that `with Broker()` takes in a process that has not imported exactlog yet."""
    command = [sys.executable, "-c", EMBEDDED_START]
    return int(json.loads(subprocess.run(command, capture_output=True, check=True, text=True).stdout))


def resident(system: System) -> float:
    """Return a server's resident memory in MB."""
    return resident_mb(system.pid)
