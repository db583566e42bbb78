"""Reads the metrics and the health of workers. No read takes a lock, so a blocked worker cannot delay a request."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any
from wsgiref.types import StartResponse, WSGIApplication, WSGIEnvironment

from exactlog.core.model.errors import ConfigError
from exactlog.core.model.metrics import Registry
from exactlog.extras import naming_missing_extra
from exactlog.monitoring.server import FunctionCollector, metrics_app, parse_address, serving

if TYPE_CHECKING:
    from prometheus_client.registry import Collector


def collector(*workers: object) -> "Collector":
    """Return the metrics of some `Processor`s, `Relay`s and `Journals` as a prometheus-client collector.

    Pass all workers in one call, because a registry accepts each metric's name only once.

    Raises:
        ConfigError: an argument is not such a worker.
    """
    with naming_missing_extra():
        from exactlog.monitoring.scrape import merged_metrics  # noqa: PLC0415  optional dependency

    for worker in workers:
        _registry_of(worker)
    # A processor replaces its registry after a fork, so each scrape looks it up.
    return FunctionCollector(lambda: merged_metrics(map(_registry_of, workers)))


@contextmanager
def serve_metrics(address: str | int, *workers: object) -> Iterator[None]:
    """Serve `/metrics` and `/livez` for some `Processor`s, `Relay`s and `Journals` during a `with` block.

    `/livez` responds with 200 while each processor's and relay's `status().is_healthy`, and otherwise with 503. The
    server runs on a thread of its own, and has no login.

    Args:
        address: `PORT` or `HOST:PORT`. The default host is 127.0.0.1, which other machines and containers cannot reach.
        workers: the processors, relays and journals. A `Journals` has the metrics of its projections.

    Raises:
        ConfigError: the address is malformed or in use, or an argument is not such a worker.
    """
    host_and_port = parse_address(address, ConfigError)
    metrics = metrics_app(collector(*workers))
    processors = [each for each in workers if hasattr(each, "status")]
    with serving(host_and_port, partial(_route, metrics, processors), ConfigError):
        yield


def _registry_of(worker: object) -> Registry:
    registry = getattr(getattr(worker, "metrics", None), "registry", None)
    if not isinstance(registry, Registry):
        raise ConfigError(
            f"a worker must be a Processor, a Relay or an open Journals, not {type(worker).__name__}",
            hint="Pass each worker as an argument of its own. For a projection, pass its Journals.",
        )
    return registry


def _route(
    metrics: WSGIApplication, processors: list[Any], request: WSGIEnvironment, respond: StartResponse
) -> Iterable[bytes]:
    if request["PATH_INFO"] == "/metrics":
        return metrics(request, respond)
    if request["PATH_INFO"] != "/livez":
        status = "404 Not Found"
    elif all(each.status().is_healthy for each in processors):
        status = "200 OK"
    else:
        status = "503 Service Unavailable"
    respond(status, [("Content-Type", "text/plain")])
    return [b""]  # it gives no reason, because an error's text can quote a record
