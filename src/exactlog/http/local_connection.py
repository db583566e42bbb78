"""Passes Kafka requests to the broker's dispatcher without a socket.

HTTP has no write path of its own. It encodes Kafka requests, and the broker handles them as it handles any client's,
with the same validation, authorization, metrics and injected faults. Each request gets its own connection object, so a
request that waits or fails does not affect any other.
"""

import asyncio
import logging
from typing import Any, Final, TypeVar

from exactlog.broker.dispatch import Dispatcher
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.broker_versions import BrokerVersions, served_versions
from exactlog.core.codec.message_codec import decode, encode
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.api_keys import APIS
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from exactlog.http.limits import BROKER_TIMEOUT_MS
from exactlog.network.connection import Peer
from exactlog.network.reply import Reply

Response = TypeVar("Response", bound=Message)

_logger = logging.getLogger(__name__)

CLIENT_ID: Final = "exactlog-http"
_API_VERSIONS_VERSION: Final = 4


class LocalBroker:
    """The dispatcher of the broker in this process.

    Attributes:
        is_closed: set when the broker has stopped. Its storage is then closed, so no request may reach it.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.is_closed = False
        self._dispatcher = dispatcher
        self._versions: BrokerVersions | None = None

    async def versions(self, peer: Peer) -> BrokerVersions:
        """Return the broker's API versions and features."""
        if self._versions is None:
            request = ApiVersionsRequest(client_software_name=CLIENT_ID, client_software_version="1")
            response = await self.request(peer, request, ApiVersionsResponse, version=_API_VERSIONS_VERSION)
            self._versions = served_versions("this broker", response)
        return self._versions

    async def request(
        self,
        peer: Peer,
        request: Message,
        response: type[Response],
        *,
        version: int,
        timeout_ms: int = BROKER_TIMEOUT_MS,
    ) -> Response:
        """Execute a request on behalf of the HTTP client at `peer`, and return its response.

        Raises:
            UnavailableError: no response came. The broker may have applied the request.
        """
        if self.is_closed:
            raise UnavailableError("the broker has stopped")
        header = RequestHeader(api_key=request.api_key, api_version=version, correlation_id=0, client_id=CLIENT_ID)
        frame = bytearray().join([encode_request_header(header), *encode(request, version)])
        loop = asyncio.get_running_loop()
        connection = _OneRequest(peer, loop.create_future())
        reply = Reply(connection)
        timer = loop.call_later(timeout_ms / 1000, connection.close, "timeout")
        try:
            self._dispatch(connection, frame, reply)
            failure = await connection.finished
        finally:
            timer.cancel()
            connection.is_closing = True
            if not self.is_closed:
                self._dispatcher.connection_closed(connection)
        if failure is not None:
            raise UnavailableError(f"the broker did not respond to {APIS[request.api_key].name} ({failure})")
        content = b"".join(reply.parts or ())
        header_version = response_header_version(request.api_key, version)
        return decode(response, version, content, decode_response_header(content, header_version=header_version)[1])

    def _dispatch(self, connection: "_OneRequest", frame: bytearray, reply: Reply) -> None:
        try:
            self._dispatcher.frame_received(connection, frame, reply)
        except Exception:  # the request may be partly applied, so the caller must see an unknown outcome
            _logger.exception("the handler of a request from the HTTP client %s failed", connection.peer)
            connection.close("handler-error")
        finally:
            self._dispatcher.frames_handled(connection)


class LocalConnection:
    """The client's view of a `LocalBroker`. It implements `BrokerConnection` for one HTTP client."""

    def __init__(
        self, broker: LocalBroker, peer: Peer, address: Address, versions: BrokerVersions, timeout_ms: int
    ) -> None:
        self.request_timeout_ms = timeout_ms
        self.address = address
        self.versions = versions
        self._broker = broker
        self._peer = peer

    async def request(
        self,
        request: Message,
        response: type[Response],
        *,
        version: int,
        timeout_ms: int | None = None,
    ) -> Response:
        """See `BrokerConnection`."""
        return await self._broker.request(
            self._peer, request, response, version=version, timeout_ms=timeout_ms or self.request_timeout_ms
        )

    async def send_without_response(self, request: Message, *, version: int) -> None:
        """Reject acks=0, because every HTTP write waits for its commit."""
        raise NotImplementedError


class _OneRequest:
    """The broker's view of a connection that carries one request. It implements `RequestSource`.

    Flow control does nothing here, because no second request follows. The HTTP server limits requests in flight.

    Attributes:
        finished: resolves to None when the response is ready, or to the reason why none will come.
    """

    __slots__ = ("finished", "id", "is_closing", "peer", "session")

    def __init__(self, peer: Peer, finished: asyncio.Future[str | None]) -> None:
        self.id = -peer.port  # negative, to differ from the ids of Kafka connections
        self.peer = peer
        self.session: Any = None
        self.is_closing = False
        self.finished = finished

    def response_ready(self, size: int) -> None:  # noqa: ARG002  required by `ResponseQueue`
        if not self.finished.done():
            self.finished.set_result(None)

    def close(self, reason: str) -> None:
        self.is_closing = True
        if not self.finished.done():
            self.finished.set_result(reason)

    def hold(self) -> None: ...
    def release(self) -> None: ...
    def count_deferred(self, byte_count: int) -> None: ...
    def release_deferred(self, byte_count: int) -> None: ...
