"""Gets a client's tokens: from a file, or from a token endpoint with the client credentials grant (RFC 6749)."""

import asyncio
import logging
import re
import ssl
import time
from base64 import b64encode
from functools import lru_cache
from http import HTTPStatus
from typing import Final
from urllib.parse import urlencode

import msgspec

from exactlog.client.identity_provider import read_url, token_in, trusting
from exactlog.client.ports import AuthenticationError
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.core.security.bearer_tokens import TOKEN_SYNTAX
from exactlog.core.security.client_properties import CLIENT_ID, CLIENT_SECRET, PROXY, SCOPE, TOKEN_URL, ClientProperties
from exactlog.type_preparation import prepared

_log = logging.getLogger(__name__)

_REUSE_FRACTION: Final = 0.5  # of a token's lifetime. Sessions are renewed later than that, so they get a new token
_SOURCES_MAX: Final = 100
_ERROR_CODE: Final = re.compile(rb'"error"\s*:\s*"([a-z_]{1,40})"')


class _Grant(msgspec.Struct):
    access_token: str
    expires_in: float = 0


class _Cached(msgspec.Struct, frozen=True):
    """The times are wall-clock times, because a token also ages while the machine sleeps."""

    token: str = ""
    refresh_at: float = 0
    expires_at: float = 0


class TokenSource:
    """The tokens of one identity. Threads may share it, because the cache is replaced as a whole."""

    def __init__(self, properties: ClientProperties) -> None:
        self._properties = properties
        self._url = properties[TOKEN_URL]
        self._cached = _Cached()

    async def get(self) -> tuple[str, bool]:
        """Return a token, and whether it is from the cache. A file is read each time.

        Raises:
            AuthenticationError: the endpoint rejected the client, or the file or response has no token.
            UnavailableError: the endpoint failed, and no earlier token is still valid.
        """
        if self._url.startswith("file:"):
            return await asyncio.to_thread(read_token_file, self._url), False
        cached = self._cached
        if time.time() < cached.refresh_at:
            return cached.token, True
        try:
            return await asyncio.to_thread(self._request), False
        except UnavailableError as error:
            if time.time() >= cached.expires_at:
                raise
            _log.warning("%s; using the previous token", error)
            self._remember(cached.token, cached.expires_at)
            return cached.token, True

    def forget(self) -> None:
        """Drop the cached token."""
        self._cached = _Cached()

    def _remember(self, token: str, expires_at: float) -> None:
        now = time.time()
        self._cached = _Cached(token, now + _REUSE_FRACTION * (expires_at - now), expires_at)

    def _request(self) -> str:
        began = time.time()
        status, content = self._post()
        if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == HTTPStatus.TOO_MANY_REQUESTS:
            raise UnavailableError(f"cannot get a token from {self._url}: status {status}")
        try:
            grant = msgspec.json.decode(content, type=prepared(_Grant), strict=False)
        except msgspec.DecodeError, UnicodeDecodeError:
            grant = _Grant("")
        if status != HTTPStatus.OK or not re.fullmatch(TOKEN_SYNTAX, grant.access_token):
            code = _ERROR_CODE.search(content)
            detail = f", {code[1].decode()}" if code else ""
            raise AuthenticationError(
                f"{self._url} returned no token for {self._properties[CLIENT_ID]!r}: status {status}{detail}",
                hint=f"Check the URL, {CLIENT_ID}, {CLIENT_SECRET} and {SCOPE}.",
            )
        self._remember(grant.access_token, began + grant.expires_in)
        return grant.access_token

    def _post(self) -> tuple[int, bytes]:
        properties = self._properties
        form = {"grant_type": "client_credentials"}
        if properties.get(SCOPE):
            form["scope"] = properties[SCOPE]
        # Like librdkafka and the Java client, this does not percent-encode the two parts.
        login = b64encode(f"{properties[CLIENT_ID]}:{properties[CLIENT_SECRET]}".encode()).decode()
        headers = {"Authorization": f"Basic {login}", "Content-Type": "application/x-www-form-urlencoded"}
        tls = self._tls_context()
        try:
            return read_url(self._url, body=urlencode(form), headers=headers, tls=tls, proxy=properties.get(PROXY, ""))
        except ssl.SSLCertVerificationError as error:
            hint = "Set https.ca.location to the PEM file of its authority."
            raise AuthenticationError(f"the certificate of {self._url} is not trusted: {error}", hint=hint) from error
        except OSError as error:
            raise UnavailableError(f"cannot get a token from {self._url}: {error}") from error

    def _tls_context(self) -> ssl.SSLContext | None:
        ca_file = self._properties.get("https.ca.location", "probe")
        if ca_file == "probe":  # librdkafka's word for the system's authorities
            return None
        try:
            return trusting(ca_file)
        except OSError as error:
            raise ConfigError(f"cannot load https.ca.location {ca_file}: {error}") from error


def read_token_file(url: str) -> str:
    """Return the token at a `file:` URL. Raises `AuthenticationError`, or `UnavailableError` if the file is empty."""
    try:
        _, content = read_url(url)
    except OSError as error:
        raise AuthenticationError(f"cannot read the token at {url}: {error}") from error
    if not content:  # a program may be rewriting it
        raise UnavailableError(f"the token file {url} is empty")
    token = token_in(content)
    if token is None:
        raise AuthenticationError(f"{url} does not hold a token", hint="Save only the access token in it.")
    return token


@lru_cache(maxsize=_SOURCES_MAX)
def token_source(properties: ClientProperties) -> TokenSource:
    """Return the source that all connections of this process with these properties share."""
    return TokenSource(properties)
