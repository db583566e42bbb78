"""The framing of requests and responses in a TCP stream.

int32   size of the header and body
header  request or response header (see `headers`)
body    the message
"""

import struct
from typing import Final

from exactlog.core.codec.message_codec import encode
from exactlog.core.codec.message_schema import Message
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.protocol.headers import (
    RequestHeader,
    encode_request_header,
    encode_response_header,
    response_header_version,
)

FRAME_SIZE: Final = struct.Struct(">i")
"""The size prefix of a frame. It excludes its own four bytes."""


def frame_request(header: RequestHeader, request: Message) -> list[Buffer]:
    """Encode a request frame as parts to send in order.

    Raises:
        EncodeError: the header or the request cannot be encoded in that version.
    """
    return _frame(encode_request_header(header), encode(request, header.api_version))


def frame_response(response: Message, *, api_version: int, correlation_id: int) -> list[Buffer]:
    """Encode a response frame as parts to send in order.

    Raises:
        EncodeError: the response cannot be encoded in that version.
    """
    header_version = response_header_version(response.api_key, api_version)
    header = encode_response_header(correlation_id, header_version=header_version)
    return _frame(header, encode(response, api_version))


def _frame(header: bytes, parts: list[Buffer]) -> list[Buffer]:
    size = len(header) + sum(map(len, parts))
    start = FRAME_SIZE.pack(size) + header
    # The first part is small, because large record sets are separate parts. Copying it is cheaper than one more part.
    return [start + bytes(parts[0]), *parts[1:]]
