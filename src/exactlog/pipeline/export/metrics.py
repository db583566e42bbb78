"""Serves the metrics of a running export to Prometheus."""

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from exactlog.pipeline.errors import InvalidOptionError
from exactlog.pipeline.export.report import Tally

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
def serving_metrics(address: tuple[str, int] | None, tallies: dict[str, Tally]) -> Iterator[None]:
    """Serve `/metrics` from a thread, if there is an address. The caller may add targets to `tallies` at any time."""
    if address is None:
        yield
        return
    try:
        from prometheus_client import CollectorRegistry, start_http_server  # noqa: PLC0415  optional dependency
    except ImportError as error:
        raise InvalidOptionError("metrics need a missing library", hint="Run: pip install prometheus-client") from error
    registry = CollectorRegistry()
    registry.register(_Collector(tallies))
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
    def __init__(self, tallies: dict[str, Tally]) -> None:
        self._tallies = tallies

    def collect(self) -> "list[Metric]":
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily  # noqa: PLC0415  optional dependency

        labels = ["target"]
        rows = CounterMetricFamily("exactlog_export_rows", "Rows written or merged.", labels=labels)
        corrupt = CounterMetricFamily("exactlog_export_corrupt_rows", "Values that did not fit.", labels=labels)
        lag = GaugeMetricFamily("exactlog_export_offset_lag", "Offsets that remain to be exported.", labels=labels)
        failing = GaugeMetricFamily("exactlog_export_failing", "1 from a failure until a success.", labels=labels)
        success = GaugeMetricFamily(
            "exactlog_export_last_success_timestamp_seconds", "The time of the last commit or pass.", labels=labels
        )
        for target, tally in self._tallies.copy().items():
            rows.add_metric([target], tally.rows)
            corrupt.add_metric([target], tally.corrupt)
            lag.add_metric([target], tally.offset_lag)
            failing.add_metric([target], int(tally.error is not None))
            success.add_metric([target], tally.succeeded_at or 0)
        return [rows, corrupt, lag, failing, success]
