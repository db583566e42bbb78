"""Blocking requests to an identity provider, for a broker's keys and a client's tokens.

A request follows no redirect and ignores the environment's proxies, so it reaches only the configured hosts.
"""

import json
import re
import ssl
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from http import HTTPStatus
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from pathlib import Path
from typing import Final
from urllib.parse import SplitResult, unquote, urlsplit, urlunsplit

from exactlog import __version__
from exactlog.core.security.bearer_tokens import TOKEN_SYNTAX

TIMEOUT_S: Final = 5
RESPONSE_BYTES_MAX: Final = 1024 * 1024

_HEADERS: Final = {"Accept": "application/json", "User-Agent": f"exactlog/{__version__}"}


def read_url(
    url: str,
    *,
    body: str | None = None,
    headers: Mapping[str, str] | None = None,
    tls: ssl.SSLContext | None = None,
    proxy: str = "",
) -> tuple[int, bytes]:
    """Return the status and content of a GET, of a POST if there is a body, or of a `file:` URL. Raises `OSError`."""
    parts = urlsplit(url)
    if parts.scheme == "file":
        with Path(unquote(parts.path)).open("rb") as file:
            return HTTPStatus.OK, _within_limit(file.read(RESPONSE_BYTES_MAX + 1))
    headers = {**_HEADERS, **(headers or {})}
    target = urlunsplit(("", "", parts.path or "/", parts.query, ""))
    via = urlsplit(proxy)
    address = via.netloc.rpartition("@")[2] or parts.netloc
    connection: HTTPConnection
    if parts.scheme == "https":
        connection = HTTPSConnection(address, timeout=TIMEOUT_S, context=tls or ssl.create_default_context())
        if proxy:  # TLS runs inside the tunnel, so the proxy sees no secret of the request
            connection.set_tunnel(parts.netloc, headers=_proxy_login(via))
    else:
        connection = HTTPConnection(address, timeout=TIMEOUT_S)
        if proxy:
            target = f"http://{parts.netloc}{target}"
            headers |= _proxy_login(via)
    try:
        with closing(connection):
            connection.request("GET" if body is None else "POST", target, body, headers)
            return _read_response(connection)
    except (HTTPException, UnicodeError) as error:  # the message could quote a token
        raise OSError(f"the HTTP request failed with {type(error).__name__}") from None


def trusting(ca_file: str) -> ssl.SSLContext:
    """Return a context that trusts only the authorities in a PEM file. Raises `OSError`."""
    # The default context rejects private authorities that omit an X.509 extension.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(ca_file)
    return context


def token_in(content: bytes) -> str | None:
    """Return the bearer token that a file holds, or None if it holds anything else."""
    token = content.decode(json.detect_encoding(content), errors="replace").strip()
    return token if re.fullmatch(TOKEN_SYNTAX, token) else None


def _proxy_login(proxy: SplitResult) -> dict[str, str]:
    if proxy.username is None:
        return {}
    login = unquote(f"{proxy.username}:{proxy.password or ''}")
    return {"Proxy-Authorization": f"Basic {b64encode(login.encode()).decode()}"}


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
