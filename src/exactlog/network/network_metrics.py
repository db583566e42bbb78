"""The TCP server's metrics, named as the usual exporters name Kafka's `socket-server-metrics`."""

from collections.abc import Callable

from exactlog.core.model.metrics import Counter, Registry

_PREFIX = "kafka_server_socket_server_metrics"


class NetworkMetrics:
    """The metrics of one server. Their names are stable across releases."""

    def __init__(
        self,
        registry: Registry,
        *,
        read_connection_count: Callable[[], float],
        read_pending_bytes: Callable[[], float],
    ) -> None:
        self._registry = registry
        self.connections_opened = registry.counter(f"{_PREFIX}_connection_creation_total", "Connections accepted.")
        self.frames_received = registry.counter(f"{_PREFIX}_request_total", "Request frames received.")
        self.bytes_received = registry.counter(f"{_PREFIX}_incoming_byte_total", "Bytes read from sockets.")
        self.responses_sent = registry.counter(f"{_PREFIX}_response_total", "Responses written to sockets.")
        self.bytes_sent = registry.counter(f"{_PREFIX}_outgoing_byte_total", "Bytes written to sockets.")
        self.handler_errors = registry.counter(f"{_PREFIX}_handler_error_total", "Exceptions that a handler raised.")
        self.reading_paused = registry.counter(
            f"{_PREFIX}_reading_paused_total", "Times a connection's reading paused."
        )
        registry.gauge(f"{_PREFIX}_connection_count", "Connections open now.", read=read_connection_count)
        registry.gauge(f"{_PREFIX}_pending_bytes", "Bytes of responses not yet fully sent.", read=read_pending_bytes)

    def connections_closed(self, reason: str) -> Counter:
        """Return the counter of connections closed for this reason."""
        name, description = f"{_PREFIX}_connection_close_total", "Connections closed, by reason."
        return self._registry.counter(name, description, {"reason": reason})
