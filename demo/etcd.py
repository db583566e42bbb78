"""Runs a real etcd on loopback. The program comes from the PATH, or is fetched into `.cache/etcd`."""

import shutil
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import TracebackType
from typing import Self

from demo.ports import reserve_ports
from demo.story import DemoFailedError
from exactlog.cluster.errors import EtcdUnavailableError
from exactlog.cluster.protocol.state_store import EtcdStateStore

CACHE = Path(__file__).parent.parent / ".cache" / "etcd"
READY_SECONDS_MAX = 60


class EtcdMissingError(DemoFailedError):
    """etcd is not installed and cannot be fetched."""


def find_etcd() -> Path:
    """Return the etcd program. If it is not installed, fetch conda-forge's or Debian's build."""
    if (installed := shutil.which("etcd")) is not None:
        return Path(installed)
    conda, debian = CACHE / "conda" / "bin" / "etcd", CACHE / "debian" / "usr" / "bin" / "etcd"
    if not conda.exists() and not debian.exists():
        CACHE.mkdir(parents=True, exist_ok=True)
        if (tool := shutil.which("micromamba") or shutil.which("conda")) is not None:
            _fetch([tool, "create", "-y", "-q", "-p", str(CACHE / "conda"), "-c", "conda-forge", "etcd"])
        elif shutil.which("apt-get") is not None:
            _fetch(["apt-get", "download", "etcd-server"])
            _fetch(["dpkg", "-x", str(max(CACHE.glob("etcd-server*.deb"))), "debian"])
        else:
            raise EtcdMissingError("etcd is not on the PATH; install it with your package manager")
    return conda if conda.exists() else debian


def _fetch(command: list[str]) -> None:
    done = subprocess.run(command, cwd=CACHE, capture_output=True, text=True, check=False)
    if done.returncode:
        raise EtcdMissingError(f"etcd is not on the PATH, and `{' '.join(command)}` failed: {done.stderr.strip()}")


class Etcd:
    """An etcd process with its data and log in `folder`. As a context manager, it always ends the process."""

    def __init__(self, program: Path, folder: Path, *, host: str = "127.0.0.1") -> None:
        self._program = program
        self._folder = folder
        self._log = folder / "etcd.log"
        self.port, peer_port = reserve_ports(2)
        self.peer_url = f"http://127.0.0.1:{peer_port}"
        self.members = [self]
        self.url = f"http://{host}:{self.port}"
        self._process: subprocess.Popen[bytes] | None = None

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.kill()

    def start(self) -> None:
        """Start etcd, with its earlier data if it has any, and wait until it serves reads."""
        self.launch()
        self.wait_ready()

    def launch(self) -> None:
        """Start the process. It serves once a majority of `members` runs."""
        options = {
            "name": self.port,
            "data-dir": self._folder / "etcd",
            "listen-client-urls": self.url,
            "advertise-client-urls": self.url,
            "listen-peer-urls": self.peer_url,
            "initial-advertise-peer-urls": self.peer_url,
            "initial-cluster": ",".join(f"{each.port}={each.peer_url}" for each in self.members),
        }
        with self._log.open("ab") as output:
            self._process = subprocess.Popen(
                [self._program, *(f"--{name}={value}" for name, value in options.items())],
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )

    def wait_ready(self) -> None:
        """Wait until etcd serves reads."""
        assert self._process is not None
        deadline = time.monotonic() + READY_SECONDS_MAX
        while self._process.poll() is None and time.monotonic() < deadline:
            try:
                EtcdStateStore(self.url, "probe", timeout_s=1).read()
            except EtcdUnavailableError:
                time.sleep(0.1)
            else:
                return
        raise DemoFailedError(f"etcd did not start; its log:\n{self._log.read_text(errors='replace')[-2000:]}")

    def send_signal(self, number: int) -> None:
        assert self._process is not None
        self._process.send_signal(number)

    def kill(self) -> None:
        """Kill etcd with SIGKILL."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()
            self._process = None


@contextmanager
def three_etcd_members(program: Path, folder: Path) -> Iterator[list[Etcd]]:
    """Run an etcd of three members."""
    members: list[Etcd] = []
    for name in ("etcd-1", "etcd-2", "etcd-3"):
        (folder / name).mkdir()
        members.append(Etcd(program, folder / name))
    with ExitStack() as running:
        for member in members:
            member.members = members
            running.callback(member.kill)
            member.launch()
        for member in members:
            member.wait_ready()
        yield members
