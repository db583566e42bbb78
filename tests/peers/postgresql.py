"""A real PostgreSQL server on a free loopback port, with its data in a temporary folder.

It uses the installed server programs, or else installs conda-forge's into `.cache/`. PostgreSQL does not run as root,
so root starts it as `nobody`.
"""

import os
import pwd
import shutil
import signal
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Any, Self
from uuid import uuid4

from demo.ports import reserve_ports
from tests.peers.conda_forge_programs import conda_forge_program
from tests.peers.toolchain import CACHE

USER = "admin"
PASSWORD = "admin-test-secret"
_START_SECONDS_MAX = 120


def postgresql_programs() -> Path:
    """Return the folder with `initdb` and `postgres`. Raises `PeerMissingError`."""
    debian = sorted(Path("/usr/lib/postgresql").glob("*/bin/initdb"), key=lambda path: float(path.parts[-3]))
    return Path(debian[-1] if debian else conda_forge_program("initdb", package="postgresql")).resolve().parent


class PostgreSQL:
    """Entering the context starts a server, whose superuser `USER` logs in with `PASSWORD`.

    Args:
        is_durable: sync commits to the disk, as a benchmark must. Tests are faster without it.
        primary: a running server, of which this one becomes a streaming standby.
    """

    def __init__(self, *, is_durable: bool = False, primary: PostgreSQL | None = None) -> None:
        self._primary = primary
        (self.port,) = reserve_ports(1)
        self._is_durable = is_durable
        self._process: subprocess.Popen[str] | None = None
        self._account: dict[str, Any] = {}

    def __enter__(self) -> Self:
        self.programs = postgresql_programs()
        self._folder = Path(tempfile.mkdtemp(prefix="exactlog-postgresql-"))
        self.data_dir, self.log_file = self._folder / "data", self._folder / "server.log"
        try:
            self._initialize()
            self.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        self.stop()
        shutil.rmtree(self._folder)

    def url(self, database: str = "postgres", *, user: str = USER, password: str | None = PASSWORD) -> str:
        login = user if password is None else f"{user}:{password}"
        return f"postgresql://{login}@127.0.0.1:{self.port}/{database}"

    def create_database(self, name: str | None = None) -> str:
        """Create an empty database, with a new name by default, and return its URL with the superuser's login."""
        name = name or f"test_{uuid4().hex[:12]}"
        self.execute(f'CREATE DATABASE "{name}"')
        return self.url(name)

    def execute(self, statement: str, parameters: Any = None, *, url: str | None = None) -> list[tuple[Any, ...]]:
        """Commit one statement and return its rows. By default the superuser runs it in the database `postgres`."""
        import psycopg

        with psycopg.connect(url or self.url(), autocommit=True) as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else []

    def start(self) -> None:
        """Start the server, also after `stop`, and wait until it accepts connections."""
        settings = {
            "listen_addresses": "127.0.0.1",
            "port": self.port,
            "unix_socket_directories": "",
            "fsync": "on" if self._is_durable else "off",
            "jit": "off",
        }
        command = [f"{self.programs}/postgres", f"-D{self.data_dir}", *(f"--{k}={v}" for k, v in settings.items())]
        with self.log_file.open("ab") as log:
            self._process = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self._folder, **self._account
            )
        deadline = time.monotonic() + _START_SECONDS_MAX
        while not self._is_ready():
            if self._process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"PostgreSQL did not start:\n{self.log_file.read_text()[-2_000:]}")
            time.sleep(0.05)

    def stop(self) -> None:
        """End the server without a checkpoint, as in a crash. The next `start` recovers from its write-ahead log."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()
            self._process = None

    def _is_ready(self) -> bool:
        """Read the status from the eighth line of the server's lock file, as `pg_ctl` does."""
        try:
            lines = (self.data_dir / "postmaster.pid").read_text().splitlines()
        except FileNotFoundError:
            return False
        return self._process is not None and lines[:1] == [str(self._process.pid)] and lines[7:] == ["ready   "]

    def _initialize(self) -> None:
        (self._folder / "password").write_text(PASSWORD)
        if os.geteuid() == 0:
            nobody = pwd.getpwnam("nobody")
            self._account = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
            for path in (self._folder, self._folder / "password"):
                os.chown(path, nobody.pw_uid, nobody.pw_gid)
            if self.programs.is_relative_to(CACHE.resolve()):  # only root may be able to enter the checkout
                self.programs = shutil.copytree(self.programs.parent, self._folder / "programs", symlinks=True) / "bin"
        program = "initdb"
        options = [
            "-U",
            USER,
            "--auth=scram-sha-256",
            "--pwfile=password",
            "--encoding=UTF8",
            "--locale=C",
            "--no-sync",
        ]
        if self._primary is not None:
            program = "pg_basebackup"
            options = ["-d", self._primary.url(), "--write-recovery-conf", "--checkpoint=fast", "--no-sync"]
        result = subprocess.run(
            [self.programs / program, "-D", self.data_dir, *options],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            cwd=self._folder,
            check=False,
            **self._account,
        )
        if result.returncode != 0:
            raise RuntimeError(f"{program} failed ({result.returncode}):\n{result.stderr}")
