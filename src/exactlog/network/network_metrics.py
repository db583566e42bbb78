"""The TCP server's metrics, named as the usual exporters name Kafka's `socket-server-metrics`."""

from collections.abc import Callable

from exactlog.core.model.metrics import Counter, Registry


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
        self.connections_opened = registry.counter(
            "kafka_server_socket_server_metrics_connection_creation_total", "Connections accepted."
        )
        self.frames_received = registry.counter(
            "kafka_server_socket_server_metrics_request_total", "Request frames received."
        )
        self.bytes_received = registry.counter(
            "kafka_server_socket_server_metrics_incoming_byte_total", "Bytes read from sockets."
        )
        self.responses_sent = registry.counter(
            "kafka_server_socket_server_metrics_response_total", "Responses written to sockets."
        )
        self.bytes_sent = registry.counter(
            "kafka_server_socket_server_metrics_outgoing_byte_total", "Bytes written to sockets."
        )
        self.handler_errors = registry.counter(
            "kafka_server_socket_server_metrics_handler_error_total", "Exceptions that a handler raised."
        )
        self.reading_paused = registry.counter(
            "kafka_server_socket_server_metrics_reading_paused_total", "Times a connection's reading paused."
        )
        registry.gauge(
            "kafka_server_socket_server_metrics_connection_count", "Connections open now.", read=read_connection_count
        )
        registry.gauge(
            "kafka_server_socket_server_metrics_pending_bytes",
            "Bytes of responses not yet fully sent.",
            read=read_pending_bytes,
        )

    def connections_closed(self, reason: str) -> Counter:
        """Return the counter of connections closed for this reason."""
        name, description = (
            "kafka_server_socket_server_metrics_connection_close_total",
            "Connections closed, by reason.",
        )
        return self._registry.counter(name, description, {"reason": reason})
