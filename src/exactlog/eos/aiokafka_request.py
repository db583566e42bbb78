"""Lets an aiokafka connection send a request that exactlog's own codec encodes.

aiokafka's schema types change between its releases. Its connection needs only the few methods below.
"""

from io import BytesIO
from types import SimpleNamespace
from typing import Self

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)


class EncodedRequest:
    """A request of one fixed version. The connection returns an instance of `response` for it."""

    def __init__(self, request: Message, response: type[Message], *, version: int) -> None:
        self._request = request
        self._version = version
        self.RESPONSE_TYPE = SimpleNamespace(decode=lambda frame: decode(response, version, frame.read()))

    def prepare(self, _versions: object) -> Self:
        """Skip the negotiation of a version."""
        return self

    def build_request_header(self, correlation_id: int, client_id: str) -> SimpleNamespace:
        header = RequestHeader(self._request.api_key, self._version, correlation_id, client_id)
        return SimpleNamespace(encode=lambda: encode_request_header(header))

    def encode(self) -> bytes:
        return encode_bytes(self._request, self._version)

    def parse_response_header(self, frame: BytesIO) -> SimpleNamespace:
        """Read the header, and leave the frame at the start of the body."""
        header_version = response_header_version(self._request.api_key, self._version)
        correlation_id, body_start = decode_response_header(frame.getvalue(), header_version=header_version)
        frame.seek(body_start)
        return SimpleNamespace(correlation_id=correlation_id)
