"""Serves the metrics of a long-running job to Prometheus. It needs neither Spark nor Arrow."""

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from exactlog.extras import install_command
from exactlog.pipeline.errors import InvalidOptionError

if TYPE_CHECKING:
    from prometheus_client import Metric

_ADDRESS: Final = re.compile(r"(?:(?P<host>[^/\s]+):)?(?P<port>[0-9]{1,5})")
_PORTS: Final = range(1, 65_536)


def parse_metrics_address(address: str | int | None) -> tuple[str, int] | None:
    """Split `PORT` or `HOST:PORT`. The default host is loopback. Raises `InvalidOptionError`."""
    if address is None:
        return None
    match = _ADDRESS.fullmatch(str(address))
    if match is None or int(match["port"]) not in _PORTS:
        raise InvalidOptionError(f"the metrics address must be PORT or HOST:PORT, not {address!r}")
    host = match["host"] or "127.0.0.1"
    return host.strip("[]"), int(match["port"])


@contextmanager
def metrics_server(address: tuple[str, int] | None, collect: "Callable[[], Iterable[Metric]]") -> Iterator[None]:
    """Serve `/metrics` from a thread, if there is an address."""
    if address is None:
        yield
        return
    try:
        from prometheus_client import CollectorRegistry, start_http_server  # noqa: PLC0415  optional dependency
    except ImportError as error:
        hint = f"Run `{install_command('prometheus-client')}`."
        raise InvalidOptionError("metrics need a missing library", hint=hint) from error
    registry = CollectorRegistry()
    registry.register(_Collector(collect))
    host, port = address
    try:
        server, _ = start_http_server(port, host, registry)
    except OSError as error:
        raise InvalidOptionError(
            f"cannot serve metrics on {host}:{port}: {error.strerror}", hint="Choose another metrics address."
        ) from error
    with server:
        try:
            yield
        finally:
            server.shutdown()


class _Collector:
    def __init__(self, collect: "Callable[[], Iterable[Metric]]") -> None:
        self._collect = collect

    def collect(self) -> "Iterable[Metric]":
        return self._collect()
