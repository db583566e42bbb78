"""Lets the web pages of the origins in `http.cors.origins` call the server (cross-origin resource sharing)."""

from collections.abc import Iterable, Mapping
from typing import Final

from starlette.responses import Response

from exactlog.core.config.http_addresses import parse_origin
from exactlog.http.api import HEADER_PARAMETERS
from exactlog.http.exchange import Exchange

Headers = tuple[tuple[bytes, bytes], ...]

PREFLIGHT_ROUTE: Final = "preflight"

_COMMON: Final = (
    (b"access-control-allow-credentials", b"true"),
    (b"access-control-expose-headers", b"ETag, Idempotency-Replayed, Location, Retry-After"),
    (b"vary", b"Origin"),
)
_PREFLIGHT: Final = {
    "access-control-allow-methods": "GET, POST, PUT, PATCH, DELETE",
    "access-control-allow-headers": ", ".join(("Authorization", "Content-Type", *HEADER_PARAMETERS)),
    "access-control-max-age": "600",
}


def headers_by_origin(origins: Iterable[str]) -> dict[bytes | None, Headers]:
    """Return the response headers for each allowed value of the Origin header."""
    values = [origin.encode() for origin in map(parse_origin, origins) if origin is not None]
    return {value: ((b"access-control-allow-origin", value), *_COMMON) for value in values}


def is_preflight(method: str, headers: Mapping[bytes, bytes]) -> bool:
    """Return whether a browser is checking if it may send a request. It sends no credentials for that."""
    return method == "OPTIONS" and b"access-control-request-method" in headers


async def preflight(_: Exchange) -> Response:
    """Respond to the preflight request of an allowed origin."""
    return Response(status_code=204, headers=_PREFLIGHT)
