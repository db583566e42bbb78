"""A blocking HTTP client for any schema registry with Confluent's REST API.

It follows no redirect and uses no proxy, so the login reaches only the named hosts. No message or `repr` shows it.
"""

import json
import ssl
import time
from base64 import b64encode
from collections.abc import Mapping
from contextlib import closing
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, Final
from urllib.parse import quote, unquote, urlsplit

from msgspec import Struct

from exactlog.core.model.backoff import Backoff
from exactlog.core.model.errors import ConfigError, ExactlogError, UnavailableError
from exactlog.secret_text import note_secrets, without_secrets

TIMEOUT_MS_DEFAULT: Final = 30_000
"""The time limit of one request, including its retries."""

_ATTEMPT_S_MAX: Final = 10.0
_ATTEMPT_S_MIN: Final = 0.5
_BACKOFF_S: Final = Backoff(first=0.05, longest=2.0)
_RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
_MESSAGE_LENGTH_MAX: Final = 2_000
_MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
_URL_HINT: Final = (
    "Write it as http://HOST:PORT or https://USER:PASSWORD@HOST, and percent-encode / ? # , and % in a password."
)
_LOGIN_HINT: Final = "Give a login with the necessary rights, as in https://USER:PASSWORD@HOST."


class RegistryError(ExactlogError):
    """A schema registry rejected a request.

    Attributes:
        status: the HTTP status.
        error_code: the registry's own code, such as 40401, or None if the response had none.
        message: the registry's own words.
    """

    code = "registry-error"
    status: int = 0
    error_code: int | None = None
    message: str = ""


class RegistryUnavailableError(UnavailableError):
    """A schema registry could not be reached, or kept failing until the timeout."""

    code = "registry-unavailable"


class _Server(Struct, frozen=True):
    is_secure: bool
    host: str
    port: int | None
    path: str
    shown: str


def quote_subject(subject: str) -> str:
    """Encode a subject as one segment of a path."""
    return quote(subject, safe="")


def with_login(url: str, login: str) -> str:
    """Add `USER:PASSWORD` to a URL that has no login. Raises `ConfigError`."""
    user, colon, password = login.partition(":")
    if not colon:
        raise ConfigError("the login of the schema registry must have the form USER:PASSWORD")
    if "@" in url:
        return url
    return url.replace("://", f"://{quote(user, safe='')}:{quote(password, safe='')}@", 1)


class RegistryClient:
    """Sends requests to a registry. Creating it opens no connection.

    Args:
        url: one URL, or several of one registry with commas between them. The first `USER:PASSWORD@` applies to all.

    Attributes:
        url: the URLs without the login.

    Raises:
        ConfigError: a URL is malformed.
    """

    def __init__(self, url: str, *, timeout_ms: int | None = None) -> None:
        parsed = [_parse_url(each.strip()) for each in url.split(",")]
        self._servers = [server for server, _ in parsed]
        self._headers = {"Accept": f"{_MEDIA_TYPE}, application/json", "Content-Type": _MEDIA_TYPE}
        if login := next((login for _, login in parsed if login), None):
            encoded = b64encode(login.encode(errors="surrogateescape")).decode()
            self._headers["Authorization"] = f"Basic {encoded}"
            note_secrets(encoded, login.partition(":")[2])
        self._timeout_s = (timeout_ms or TIMEOUT_MS_DEFAULT) / 1000
        self.url = ",".join(server.shown for server in self._servers)

    def request(self, method: str, path: str, body: Mapping[str, object] | None = None) -> Any:  # noqa: ANN401  JSON
        """Send a request and return the parsed JSON of its response. `path` includes the query.

        Lost connections and server errors are retried until the timeout. A DELETE is retried only if it was not sent.

        Raises:
            RegistryError: the registry rejected the request, or the server is not a registry.
            RegistryUnavailableError: the timeout passed.
        """
        content = None if body is None else json.dumps(body).encode()
        deadline = time.monotonic() + self._timeout_s
        pauses_s = _BACKOFF_S.pauses()
        failure = ""
        while True:
            for server in list(self._servers):
                attempt_s = min(max(deadline - time.monotonic(), _ATTEMPT_S_MIN), _ATTEMPT_S_MAX)
                is_sent = False
                try:
                    with closing(_connect(server, attempt_s)) as connection:
                        is_sent = True
                        status, text = self._exchange(connection, method, server.path + path, content)
                except ssl.SSLCertVerificationError as error:
                    raise RegistryError(
                        f"the certificate of the schema registry at {server.shown} is not trusted: {error}",
                        hint="Set SSL_CERT_FILE to the file of its certificate authority.",
                    ) from None
                except (OSError, HTTPException) as error:
                    failure = str(error) or type(error).__name__
                else:
                    if (status < 500 and status not in {408, 429}) or status == 501:
                        return _result(server, status, text)
                    failure = f"status {status}: {_error_of(text)[1]}"
                if is_sent and method == "DELETE":
                    raise self._unavailable(f"{failure}; the deletion may or may not have happened")
                self._servers = [*self._servers[1:], server]  # The next request starts with a server that works.
            pause_s = next(pauses_s)
            if time.monotonic() + pause_s >= deadline:
                raise self._unavailable(failure)
            time.sleep(pause_s)

    def __repr__(self) -> str:
        return f"RegistryClient({self.url!r})"

    def _exchange(self, connection: HTTPConnection, method: str, path: str, content: bytes | None) -> tuple[int, bytes]:
        connection.request(method, path, content, self._headers)
        with connection.getresponse() as response:
            text = response.read(_RESPONSE_BYTES_MAX)
            if response.length:
                raise HTTPException("the response is incomplete or too large")
            return response.status, text

    def _unavailable(self, failure: str) -> RegistryUnavailableError:
        return RegistryUnavailableError(
            f"the schema registry at {self.url} is unavailable: {failure}",
            hint="Check the URL and that the registry is running, then try again.",
        )


def _parse_url(url: str) -> tuple[_Server, str | None]:
    """Split a URL into its server and its login. The error omits the URL, because it may hold a password."""
    try:
        parts = urlsplit(url)
        port = parts.port
        (parts.hostname or "").encode("idna")
    except ValueError:
        raise ConfigError("the URL of the schema registry is malformed", hint=_URL_HINT) from None
    address = parts.netloc.rpartition("@")[2]
    has_rest = parts.query or parts.fragment or "@" in parts.path or " " in address
    if parts.scheme not in {"http", "https"} or not parts.hostname or has_rest:
        raise ConfigError("the URL of the schema registry is malformed", hint=_URL_HINT)
    path = quote(parts.path.rstrip("/"), safe="/%")
    login = None if parts.username is None else f"{unquote(parts.username)}:{unquote(parts.password or '')}"
    return _Server(parts.scheme == "https", parts.hostname, port, path, f"{parts.scheme}://{address}{path}"), login


def _connect(server: _Server, timeout_s: float) -> HTTPConnection:
    kind = HTTPSConnection if server.is_secure else HTTPConnection
    connection = kind(server.host, server.port or kind.default_port, timeout=timeout_s)
    try:
        connection.connect()
    except BaseException:
        connection.close()
        raise
    return connection


def _result(server: _Server, status: int, text: bytes) -> object:
    if status == 204:
        return None
    if status < 300:
        try:
            return json.loads(text)
        except ValueError, RecursionError:
            error_code, message = None, "the response is not JSON"
    else:
        error_code, message = _error_of(text)
    hint = "Check that the URL is that of a schema registry. exactlog needs schema.registry.enable=true."
    error = RegistryError(
        f"the schema registry at {server.shown} responded with {error_code or status}: {message}",
        hint=_LOGIN_HINT if status in {401, 403} else hint if error_code is None else "",
    )
    error.status, error.error_code, error.message = status, error_code, message
    raise error


def _error_of(text: bytes) -> tuple[int | None, str]:
    """Return the code and the message of an error response, on one line."""
    try:
        found = json.loads(text)
    except ValueError, RecursionError:
        found = None
    if not isinstance(found, dict):
        return None, "the response is not a registry's error"
    error_code, message = found.get("error_code"), str(found.get("message") or found.get("detail") or "no message")
    message = without_secrets(message)
    return error_code if isinstance(error_code, int) else None, " ".join(message.split())[:_MESSAGE_LENGTH_MAX]
