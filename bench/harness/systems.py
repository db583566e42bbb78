"""Starts the measured servers. Each one listens on a free loopback port and has its own folder."""

import atexit
import mmap
import os
import shutil
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable, Mapping, Sequence
from functools import cache
from pathlib import Path
from typing import Final

from bench.harness.rows import MeasurementError, Session
from demo.served_broker import ServedBroker
from exactlog.compiled import CHOOSE_BUILD
from tests.peers import PROJECT
from tests.peers.apache_kafka import KAFKA_VERSION, ApacheKafka
from tests.peers.go_programs import build_go_program

KAFKA: Final = f"Kafka {KAFKA_VERSION}"
KAFKA_HEAP: Final = "1g"  # the default of Kafka's start script
UNSYNCED: Final = ("--flush-mode", "none")
WITH_HTTP: Final = ("--http-port", "0")
WITH_REGISTRY: Final = (*WITH_HTTP, "--set", "schema.registry.enable=true")
_WITHOUT_UVLOOP: Final = """
import runpy, sys
sys.modules["uvloop"] = None
runpy.run_module("exactlog.cli.main", run_name="__main__")
"""

Server = Callable[[Session], str]
"""Returns the bootstrap address of a server that runs until the session ends."""


def new_folder() -> Path:
    folder = Path(tempfile.mkdtemp(prefix="exactlog-bench-"))
    _remove_at_exit(folder)
    return folder


def new_broker(session: Session, *options: str, data: Path | None = None, checkout: Path = PROJECT) -> ServedBroker:
    """Return an `exactlog serve` process that is not started yet, optionally from the source of another checkout.

    Raises:
        MeasurementError: the interpreter of `--python` cannot use this environment's packages.
    """
    folder, python = new_folder(), session.options.python
    data, log = data or folder / "data", folder / "broker.log"
    if python is None and checkout == PROJECT:
        return ServedBroker(data, log=log, options=options)
    if python is not None:
        _require_same_version(python)
    command = (str(python or sys.executable), "-m", "exactlog.cli.main")
    packages = [path for path in sys.path if path.endswith("-packages")]
    environment = {"PYTHONPATH": os.pathsep.join([str(checkout / "src"), *packages])}
    return ServedBroker(data, log=log, options=options, command=command, environment=environment)


@cache
def shared_broker(session: Session, *options: str) -> ServedBroker:
    """Return the session's running broker with these options."""
    return session.enter_context(new_broker(session, *options))


def exactlog(*options: str) -> Server:
    return lambda session: shared_broker(session, *options).address


@cache
def plain_installation(session: Session) -> ServedBroker:
    """Start a broker as a plain `pip install` builds it: without uvloop, and with only the record scanner compiled."""
    folder = new_folder()
    command = (sys.executable, "-c", _WITHOUT_UVLOOP)
    broker = ServedBroker(
        folder / "data", log=folder / "broker.log", command=command, environment={CHOOSE_BUILD: "scanners"}
    )
    return session.enter_context(broker)


def new_kafka(properties: Mapping[str, str] | None = None, java_options: Sequence[str] = ()) -> ApacheKafka:
    """Return an Apache Kafka that is not started yet, with its defaults except for `properties`."""
    kafka = ApacheKafka(heap=KAFKA_HEAP, properties=properties, more_options=java_options)
    kafka.remove_folder = _remove_at_exit
    return kafka


def in_memory_fake(session: Session) -> str:
    """Start franz-go's fake broker, which neither stores nor replicates. It exits when its input is closed."""
    command = [str(build_go_program(PROJECT / "bench" / "programs" / "kfake"))]
    fake = session.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    assert fake.stdout is not None
    return fake.stdout.readline().strip()


def processor_ms(pid: int) -> float:
    """Return the processor time of all threads of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) * 1000 / os.sysconf("SC_CLK_TCK")


def touch_memory(size_bytes: int) -> None:
    """Use this much memory and free it, so that a round's page cache gets pages that exist.

    A virtual machine's host provides each page at its first use. That can triple a broker's time for a write, and
    would penalize whichever side happens to get the fresh pages.
    """
    if sys.platform == "linux":  # the benchmarks need Linux, but their types are also checked on macOS
        mmap.mmap(-1, size_bytes, flags=mmap.MAP_PRIVATE | mmap.MAP_POPULATE).close()


def _require_same_version(python: Path) -> None:
    command = [str(python), "-c", "import sys; print(*sys.version_info[:2], sep='.')"]
    version = subprocess.run(command, capture_output=True, check=True, text=True).stdout.strip()
    if version != sysconfig.get_python_version():
        raise MeasurementError(f"{python} is Python {version}, so it cannot use the packages of this environment")


def _remove_at_exit(folder: Path) -> None:
    """Delete the folder at exit, because ext4 creates files slowly just after many were deleted."""
    atexit.register(shutil.rmtree, folder, ignore_errors=True)
