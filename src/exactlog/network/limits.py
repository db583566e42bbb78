"""The limits of a TCP server."""

import msgspec

from exactlog.core.model.limits import (
    CLOSE_LINGER_MS,
    CONNECTION_IDLE_MS_MAX,
    CONNECTIONS_MAX,
    FRAME_BYTES_MAX,
    PARTIAL_FRAME_BYTES_MAX,
    PENDING_BYTES_PER_CONNECTION_MAX,
    REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX,
)


class FrameOrder(msgspec.Struct, frozen=True):
    """When a frame may be delivered while earlier frames of its connection have no response yet.

    Attributes:
        kind: the frame's own kind, as a bit.
        overlaps: the kinds of earlier frames that it does not wait for.
    """

    kind: int
    overlaps: int


class NetworkLimits(msgspec.Struct, frozen=True, kw_only=True):
    """The limits that a `TcpServer` enforces.

    Attributes:
        frame_bytes_max: a frame that declares a larger size closes its connection (`socket.request.max.bytes`).
        partial_frame_bytes_max: the memory for the incomplete frames of all connections; see `PartialFrames`. At least
            twice `frame_bytes_max` is allowed.
        connections_max: further connections are closed as soon as they are accepted (`connections.max`).
        idle_ms_max: a connection with no traffic and no request in flight for this long is closed
            (`connections.max.idle.ms`).
        requests_in_flight_max: the frames per connection whose responses are unsent. At the limit, reading pauses until
            the count has halved.
        pending_bytes_max: the unsent response bytes per connection. Above the limit, reading pauses until they have
            halved. The same limit applies separately to requests that the handler has deferred.
        close_linger_ms: how long a closing connection may take to send its last responses.
        frame_order: the order for each value of a frame's second byte, which in Kafka's protocol identifies the API. If
            it is empty, no frame waits.
    """

    frame_bytes_max: int = FRAME_BYTES_MAX
    partial_frame_bytes_max: int = PARTIAL_FRAME_BYTES_MAX
    connections_max: int = CONNECTIONS_MAX
    idle_ms_max: int = CONNECTION_IDLE_MS_MAX
    requests_in_flight_max: int = REQUESTS_IN_FLIGHT_PER_CONNECTION_MAX
    pending_bytes_max: int = PENDING_BYTES_PER_CONNECTION_MAX
    close_linger_ms: int = CLOSE_LINGER_MS
    frame_order: tuple[FrameOrder, ...] = ()
