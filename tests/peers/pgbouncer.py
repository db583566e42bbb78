"""A real pgbouncer in transaction mode, in front of one database of a test's PostgreSQL."""

import os
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from demo.ports import reserve_ports
from tests.peers.debian_programs import unpacked
from tests.peers.postgresql import PASSWORD, USER, PostgreSQL
from tests.support.waiting import wait_until


@contextmanager
def pgbouncer(server: PostgreSQL, database: str, folder: Path) -> Iterator[str]:
    """Yield the pooled URL of a database. Raises `PeerMissingError`."""
    program, environment = unpacked("pgbouncer", "usr/sbin/pgbouncer")
    (port,) = reserve_ports(1)
    lines = [
        "[databases]",
        f"{database} = host=127.0.0.1 port={server.port} user={USER} password={PASSWORD}",
        "[pgbouncer]",
        "listen_addr = 127.0.0.1",
        f"listen_port = {port}",
        "unix_socket_dir =",
        "auth_type = any",
        "pool_mode = transaction",
        "server_reset_query_always = 1",  # so that no state of a session outlasts a transaction by luck
    ]
    if os.geteuid() == 0:
        lines.append("user = nobody")
    (folder / "pgbouncer.ini").write_text("\n".join(lines))
    with subprocess.Popen([program, folder / "pgbouncer.ini"], env=environment) as process:
        try:
            wait_until(lambda: _is_listening(port))
            yield f"postgresql://{USER}:{PASSWORD}@127.0.0.1:{port}/{database}"
        finally:
            process.kill()


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0
