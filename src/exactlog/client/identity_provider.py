"""Blocking requests to an identity provider, for a broker's keys and a client's tokens.

A request follows no redirect and uses no proxy, so it reaches only the configured host.
"""

import ssl
import time
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final
from urllib.parse import unquote, urlsplit, urlunsplit

from exactlog import __version__

TIMEOUT_S: Final = 5
RESPONSE_BYTES_MAX: Final = 1024 * 1024

_HEADERS: Final = {"Accept": "application/json", "User-Agent": f"exactlog/{__version__}"}


def read_url(
    url: str, *, body: str | None = None, headers: Mapping[str, str] | None = None, tls: ssl.SSLContext | None = None
) -> tuple[int, bytes]:
    """Return the status and content of a GET, of a POST if there is a body, or of a `file:` URL. Raises `OSError`."""
    parts = urlsplit(url)
    if parts.scheme == "file":
        with Path(unquote(parts.path)).open("rb") as file:
            return HTTPStatus.OK, _within_limit(file.read(RESPONSE_BYTES_MAX + 1))
    connection: HTTPConnection
    if parts.scheme == "https":
        connection = HTTPSConnection(parts.netloc, timeout=TIMEOUT_S, context=tls or ssl.create_default_context())
    else:
        connection = HTTPConnection(parts.netloc, timeout=TIMEOUT_S)
    target = urlunsplit(("", "", parts.path or "/", parts.query, ""))
    try:
        with closing(connection):
            connection.request("GET" if body is None else "POST", target, body, {**_HEADERS, **(headers or {})})
            return _read_response(connection)
    except (HTTPException, UnicodeError) as error:  # the message could quote a token
        raise OSError(f"the HTTP request failed with {type(error).__name__}") from None


def _read_response(connection: HTTPConnection) -> tuple[int, bytes]:
    deadline = time.monotonic() + TIMEOUT_S
    content = b""
    with connection.getresponse() as response:
        while part := response.read1(RESPONSE_BYTES_MAX):
            content = _within_limit(content + part)
            if time.monotonic() > deadline:
                raise TimeoutError("timed out")
        return response.status, content


def _within_limit(content: bytes) -> bytes:
    if len(content) > RESPONSE_BYTES_MAX:
        raise OSError(f"it has more than {RESPONSE_BYTES_MAX} bytes")
    return content
