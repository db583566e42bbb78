"""Request and response headers, which precede the message in every frame.

    request header   version 0  int16 api key, int16 api version, int32 correlation id
                     version 1  the same, then the client id: a nullable string, never a compact one
                     version 2  the same, then tagged fields
    response header  version 0  int32 correlation id
                     version 1  the same, then tagged fields

Flexible API versions use request header 2 and response header 1 (KIP-482), with two exceptions. ApiVersions always uses
response header 0, so that a client can read the response to a version that the broker does not know (KIP-511).
ControlledShutdown version 0 used request header 0.
"""

import struct
from typing import Final

from msgspec import Struct

from exactlog.core.codec.varint import continue_uvarint, skip_tagged_fields
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError, EncodeError
from exactlog.core.model.limits import HEADER_TAGGED_FIELDS_MAX
from exactlog.core.protocol.api_keys import APIS, ApiKey

_CONTROLLED_SHUTDOWN: Final = 7
_START: Final = struct.Struct(">hhi")
_START_WITH_SIZE: Final = struct.Struct(">hhih")  # includes the client id's length; not for header version 0
_START_WITH_SIZE_BYTES: Final = _START_WITH_SIZE.size
_unpack_start_with_size: Final = _START_WITH_SIZE.unpack_from
_STRING_SIZE: Final = struct.Struct(">h")
_CORRELATION_ID: Final = struct.Struct(">i")
_FLEXIBLE_FROM: Final = {int(key): api.flexible_from for key, api in APIS.items()}
"""Keyed by plain int, because every request does this lookup and an `ApiKey` lookup is slower."""
RESPONSE_HEADERS: Final = (_CORRELATION_ID, struct.Struct(">ix"))
"""The response header layouts, indexed by header version. Tagged fields are never sent."""


class RequestHeader(Struct, frozen=True, gc=False):
    """The header of a request.

    Attributes:
        api_version: the version of the request and of its response.
        correlation_id: an id that the response echoes.
        client_id: the name that the client chose for itself.
    """

    api_key: int
    api_version: int
    correlation_id: int
    client_id: str | None = None


def request_header_version(api_key: int, api_version: int) -> int:
    """Return the header version of a request.

    An API version above the declared ones is assumed to be flexible, so that the broker can respond with
    UNSUPPORTED_VERSION.

    Raises:
        DecodeError: the API is unknown, so its header format is unknown too.
    """
    flexible_from = _FLEXIBLE_FROM.get(api_key)
    if flexible_from is not None:
        return 2 if api_version >= flexible_from else 1
    if (api_key, api_version) == (_CONTROLLED_SHUTDOWN, 0):
        return 0
    raise DecodeError(f"Unknown API key {api_key}")


def response_header_version(api_key: int, api_version: int) -> int:
    """Return the header version of a response. The API must be declared."""
    return 1 if api_version >= _FLEXIBLE_FROM[api_key] and api_key != ApiKey.API_VERSIONS else 0


def decode_request_header(buffer: Buffer, offset: int = 0) -> tuple[RequestHeader, int]:
    """Decode the header at `offset`, and return it with the offset of the request body.

    Raises:
        DecodeError: the header is malformed, or its API is unknown.
    """
    size: int
    try:
        api_key, api_version, correlation_id, size = _unpack_start_with_size(buffer, offset)
        version = request_header_version(api_key, api_version)
        if not version:
            return _decode_bare_header(buffer, offset)
        start = offset + _START_WITH_SIZE_BYTES
        if size >= 0:
            end = start + size
            if end > len(buffer):
                raise _bad_client_id_size(size, len(buffer) - start)
            encoded = buffer[start:end]
            client_id = encoded.decode() if isinstance(encoded, bytearray) else str(encoded, "utf-8")
        elif size == -1:
            end, client_id = start, None
        else:
            raise _bad_client_id_size(size, len(buffer) - start)
        if version == 2:
            end = _skip_tags(buffer, end) if buffer[end] else end + 1
    except struct.error:
        return _decode_bare_header(buffer, offset)
    except IndexError as error:
        raise DecodeError("A request header is truncated") from error
    except OverflowError as error:
        raise DecodeError("A request header has a varint longer than 32 bits") from error
    except UnicodeDecodeError as error:
        raise DecodeError("A request header has a client id that is not UTF-8") from error
    return RequestHeader(api_key, api_version, correlation_id, client_id), end


def encode_request_header(header: RequestHeader) -> bytes:
    """Encode a request header.

    Raises:
        EncodeError: a number or the client id is out of range.
    """
    version = request_header_version(header.api_key, header.api_version)
    try:
        encoded = _START.pack(header.api_key, header.api_version, header.correlation_id)
        if version >= 1:
            encoded += _encode_client_id(header.client_id)
    except (struct.error, UnicodeEncodeError) as error:
        raise EncodeError(f"A request header has a value that is out of range: {header}") from error
    return encoded + b"\x00" if version >= 2 else encoded


def decode_response_header(buffer: Buffer, *, header_version: int, offset: int = 0) -> tuple[int, int]:
    """Return the correlation id of the header at `offset`, and the offset of the response body.

    Raises:
        DecodeError: the header is malformed.
    """
    try:
        (correlation_id,) = _CORRELATION_ID.unpack_from(buffer, offset)
        offset += _CORRELATION_ID.size
        if header_version >= 1:
            offset = _skip_tags(buffer, offset)
    except (struct.error, IndexError) as error:
        raise DecodeError("A response header is truncated") from error
    except OverflowError as error:
        raise DecodeError("A response header has a varint longer than 32 bits") from error
    return correlation_id, offset


def encode_response_header(correlation_id: int, *, header_version: int) -> bytes:
    return RESPONSE_HEADERS[header_version].pack(correlation_id)


def _decode_bare_header(buffer: Buffer, offset: int) -> tuple[RequestHeader, int]:
    """Decode a version 0 header. A header of any other version reaches this function only if it is truncated."""
    try:
        api_key, api_version, correlation_id = _START.unpack_from(buffer, offset)
    except struct.error as error:
        raise DecodeError("A request header is truncated") from error
    if request_header_version(api_key, api_version) != 0:
        raise DecodeError("A request header is truncated")
    return RequestHeader(api_key, api_version, correlation_id), offset + _START.size


def _bad_client_id_size(size: int, left: int) -> DecodeError:
    return DecodeError(f"The client id of a request declares a size of {size}, but {left} bytes remain")


def _encode_client_id(client_id: str | None) -> bytes:
    if client_id is None:
        return _STRING_SIZE.pack(-1)
    encoded = client_id.encode()
    return _STRING_SIZE.pack(len(encoded)) + encoded


def _skip_tags(buffer: Buffer, offset: int) -> int:
    count = buffer[offset]
    if count > 127 and continue_uvarint(buffer, offset + 1, count)[0] > HEADER_TAGGED_FIELDS_MAX:
        raise DecodeError(f"A header has more than {HEADER_TAGGED_FIELDS_MAX} tagged fields")
    return skip_tagged_fields(buffer, offset + 1, count) if count else offset + 1
