"""The HTTP server of workers and jobs. `error` is the class of the error that the caller's own users expect."""

import os
import re
import socket
import sys
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from socketserver import TCPServer, ThreadingMixIn
from typing import TYPE_CHECKING, Any, Final, cast
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer
from wsgiref.types import WSGIApplication

if TYPE_CHECKING:
    from prometheus_client import Metric
    from prometheus_client.registry import Collector

_ADDRESS: Final = re.compile(r"(?:(?P<host>[^/\s]+):)?(?P<port>[0-9]{1,5})")
_PORTS: Final = range(1, 65_536)
_STOP_CHECK_S: Final = 0.1
CONNECTIONS_MAX: Final = 64  # a quarter of the 256 files that macOS allows a process by default


@dataclass(eq=False)
class FunctionCollector:
    """A prometheus-client collector that calls a function for each scrape."""

    read: "Callable[[], Iterable[Metric]]"

    def collect(self) -> "Iterable[Metric]":
        return self.read()


def parse_address(address: str | int, error: Callable[..., Exception]) -> tuple[str, int]:
    """Split `PORT` or `HOST:PORT`. The default host is loopback."""
    match = _ADDRESS.fullmatch(str(address))
    if match is None or int(match["port"]) not in _PORTS:
        raise error(f"the metrics address must be PORT or HOST:PORT, not {address!r}")
    host = match["host"] or "127.0.0.1"
    return host.strip("[]"), int(match["port"])


def metrics_app(collector: "Collector") -> WSGIApplication:
    """Return an application that responds with a collector's metrics at any path."""
    from prometheus_client import CollectorRegistry, make_wsgi_app  # noqa: PLC0415  optional dependency

    registry = CollectorRegistry()
    registry.register(collector)
    return cast("WSGIApplication", make_wsgi_app(registry))


@contextmanager
def serving(address: tuple[str, int], app: WSGIApplication, error: Callable[..., Exception]) -> Iterator[None]:
    """Serve an application from a thread during a block."""
    host, port = address
    try:
        server = _Server(host, port)
    except (OSError, UnicodeError) as failure:  # the second is for a malformed host name
        reason = getattr(failure, "strerror", failure)
        hint = "Choose another metrics address."
        raise error(f"cannot serve metrics on {host}:{port}: {reason}", hint=hint) from failure
    process_id = os.getpid()
    with server:
        server.set_app(app)
        threading.Thread(
            target=server.serve_forever, args=[_STOP_CHECK_S], name="exactlog-metrics", daemon=True
        ).start()
        try:
            yield
        finally:
            if os.getpid() == process_id:  # a forked child lacks the thread, and would wait for it forever
                server.shutdown()


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True
    request_queue_size = 128  # with the default of 5, a probe in a burst of connections waits a second for TCP's retry

    def __init__(self, host: str, port: int) -> None:
        self._connections: list[socket.socket] = []
        self._room = threading.Condition()
        self.address_family, *_, address = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)[0]
        super().__init__(cast("Any", address), _Handler)

    def server_bind(self) -> None:
        """Bind without the base class's lookup of the host's name, which can wait for DNS."""
        TCPServer.server_bind(self)
        self.server_name, self.server_port = self.socket.getsockname()[:2]
        self.setup_environ()

    def process_request(self, request: Any, client_address: Any) -> None:  # noqa: ANN401  as in the base class
        """End the oldest connection at the limit, because the worker needs the process's files.

        Rejecting the newest one instead would let idle connections lock out the health checks. No further connection is
        accepted until a thread has closed its socket, because `shutdown` alone frees no file.
        """
        with self._room:
            if len(self._connections) >= CONNECTIONS_MAX:
                with suppress(OSError):  # the peer has reset it
                    self._connections[0].shutdown(socket.SHUT_RDWR)
                self._room.wait_for(lambda: len(self._connections) < CONNECTIONS_MAX)
            self._connections.append(request)
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:  # noqa: ANN401  as in the base class
        with self._room:
            super().close_request(request)
            self._connections.remove(request)
            self._room.notify()

    def handle_error(self, request: Any, client_address: Any) -> None:  # noqa: ANN401  as in the base class
        if not isinstance(sys.exception(), OSError):  # a probe may hang up, or send nothing
            super().handle_error(request, client_address)


class _Handler(WSGIRequestHandler):
    timeout = 30  # a silent connection would otherwise keep its thread forever

    def log_message(self, *_: object) -> None:
        """Keep each request out of the program's standard error."""
