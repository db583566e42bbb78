"""Runs a real nginx as a reverse proxy on loopback."""

import socket
import subprocess
from contextlib import contextmanager

from demo.ports import reserve_ports
from tests.peers.debian_programs import nginx
from tests.peers.gate import skip_without_peer
from tests.support.waiting import wait_until

CONFIG = """
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log off;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    server {
        listen 127.0.0.1:%d;
        location / { return 404; }
        %s
    }
}
"""


@contextmanager
def proxy(directory, locations):
    """Serve the given `location` blocks, and yield the proxy's URL. Every other path gets 404."""
    with skip_without_peer():
        program, environment = nginx()
    (port,) = reserve_ports(1)
    (directory / "nginx.conf").write_text(CONFIG % (port, locations))
    log = directory / "nginx.log"

    def is_listening():
        assert process.poll() is None, log.read_text()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen([program, "-p", directory, "-c", "nginx.conf", "-e", log], env=environment) as process:
        try:
            wait_until(is_listening)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()
