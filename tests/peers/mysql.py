"""A real MySQL or MariaDB server on a free loopback port, with its data in a temporary folder."""

import getpass
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from demo.ports import reserve_ports
from tests.peers.conda_forge_programs import conda_forge_program
from tests.peers.debian_programs import unpacked
from tests.peers.postgresql import PASSWORD, USER
from tests.peers.toolchain import run_tool
from tests.support.waiting import wait_until

OWNER = "owner"
_SETUP = f"""CREATE DATABASE shop;
CREATE USER {OWNER} IDENTIFIED BY '{PASSWORD}';
GRANT ALL ON shop.* TO {OWNER};
CREATE USER {USER} IDENTIFIED BY '{PASSWORD}';
GRANT SELECT, RELOAD, SHOW DATABASES, REPLICATION SLAVE, REPLICATION CLIENT ON *.* TO {USER};
"""


@contextmanager
def running_mysql(*, is_mariadb: bool = False) -> Iterator[int]:
    """Yield the port of a server whose database `shop` `OWNER` writes and `USER` reads. Raises `PeerMissingError`."""
    environment = None
    if is_mariadb:
        program, environment = unpacked("mariadb-server", "usr/sbin/mariadbd")
    else:
        program = conda_forge_program("mysqld", package="mysql-server")
    (port,) = reserve_ports(1)
    with TemporaryDirectory(prefix="exactlog-mysql-") as folder:
        log = Path(folder, "server.log")
        log.touch()
        Path(folder, "setup.sql").write_text(_SETUP)
        command = [program, "--no-defaults", f"--user={getpass.getuser()}", f"--datadir={folder}/data"]
        command += ["--innodb-flush-log-at-trx-commit=0", "--sync-binlog=0", "--default-time-zone=+00:00"]
        if is_mariadb:
            base = Path(program).parent.parent
            command.append(f"--basedir={base}")
            setup = [option for option in command[1:] if not option.startswith("--user")]
            run_tool(
                [base / "bin/mariadb-install-db", *setup, "--skip-test-db", "--skip-name-resolve"], env=environment
            )
            command += ["--log-bin", "--binlog-format=ROW"]
        else:
            run_tool([*command, "--initialize"])
            command.append("--mysqlx=OFF")
        command += ["--bind-address=127.0.0.1", f"--port={port}", f"--socket={folder}/socket"]
        command += ["--skip-name-resolve", f"--log-error={log}", f"--init-file={folder}/setup.sql"]

        def is_ready() -> bool:
            if process.poll() is not None:
                raise RuntimeError(f"MySQL did not start:\n{log.read_text()[-2_000:]}")
            return "ready for connections" in log.read_text()

        with subprocess.Popen(command, stdin=subprocess.DEVNULL, env=environment) as process:
            try:
                wait_until(is_ready, timeout_s=180)
                yield port
            finally:
                process.kill()
