"""A Kafka client's connection to the broker in this process.

HTTP has no write path of its own. It encodes Kafka requests, and the broker handles them as it handles any client's.
"""

from typing import Final

from exactlog.broker.dispatch import Dispatcher
from exactlog.broker.local_requests import LocalRequests
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.broker_versions import BrokerVersions, served_versions
from exactlog.core.codec.message_codec import decode, encode
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import ANONYMOUS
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
from exactlog.http.shared_batches import SharedBatches
from exactlog.network.connection import Peer

CLIENT_ID: Final = "exactlog-http"
_API_VERSIONS_VERSION: Final = 4


class LocalBroker(LocalRequests):
    """Encodes requests for the broker in this process, and decodes its responses."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__(dispatcher)
        self.shared_batches = SharedBatches()
        self._versions: BrokerVersions | None = None

    async def versions(self, peer: Peer) -> BrokerVersions:
        """Return the broker's API versions and features."""
        if self._versions is None:
            request = ApiVersionsRequest(client_software_name=CLIENT_ID, client_software_version="1")
            response = await self.request(
                peer, request, ApiVersionsResponse, version=_API_VERSIONS_VERSION, principal=ANONYMOUS
            )
            self._versions = served_versions("this broker", response)
        return self._versions

    async def request[Response: Message](
        self,
        peer: Peer,
        request: Message,
        response: type[Response],
        *,
        version: int,
        principal: str,
        timeout_ms: int = BROKER_TIMEOUT_MS,
    ) -> Response:
        """Execute a request on behalf of the HTTP client at `peer`, and return its response.

        Raises:
            UnavailableError: no response came. The broker may have applied the request.
        """
        header = RequestHeader(api_key=request.api_key, api_version=version, correlation_id=0, client_id=CLIENT_ID)
        frame = bytearray().join([encode_request_header(header), *encode(request, version)])
        content = await self.exchange(peer, frame, timeout_ms=timeout_ms, principal=principal)
        if isinstance(content, str):
            raise UnavailableError(f"the broker did not respond to {APIS[request.api_key].name} ({content})")
        header_version = response_header_version(request.api_key, version)
        return decode(response, version, content, decode_response_header(content, header_version=header_version)[1])


class LocalConnection:
    """The client's view of a `LocalBroker`. It implements `BrokerConnection` for one HTTP client."""

    def __init__(
        self,
        broker: LocalBroker,
        peer: Peer,
        address: Address,
        versions: BrokerVersions,
        timeout_ms: int,
        *,
        principal: str,
    ) -> None:
        self.request_timeout_ms = timeout_ms
        self.address = address
        self.versions = versions
        self._broker = broker
        self._peer = peer
        self._principal = principal

    async def request[Response: Message](
        self,
        request: Message,
        response: type[Response],
        *,
        version: int,
        timeout_ms: int | None = None,
    ) -> Response:
        """See `BrokerConnection`."""
        return await self._broker.request(
            self._peer,
            request,
            response,
            version=version,
            principal=self._principal,
            timeout_ms=timeout_ms or self.request_timeout_ms,
        )

    async def send_without_response(self, request: Message, *, version: int) -> None:
        """Reject acks=0, because every HTTP write waits for its commit."""
        raise NotImplementedError
