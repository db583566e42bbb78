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
)

FRAME_SIZE: Final = struct.Struct(">i")
"""The size prefix of a frame. It excludes its own four bytes."""


def frame_request(header: RequestHeader, request: Message) -> list[Buffer]:
    """Encode a request frame as parts to send in order.

    Raises:
        EncodeError: the header or the request cannot be encoded in that version.
    """
    head, parts = encode_request_header(header), encode(request, header.api_version)
    size = len(head) + sum(map(len, parts))
    # The first part is small, because large record sets are separate parts. Copying it is cheaper than one more part.
    return [FRAME_SIZE.pack(size) + head + bytes(parts[0]), *parts[1:]]
