"""Decides who an HTTP client is: a user with a password, a signed token or a certificate, or `http.token`'s holder.

A request is authenticated once, but a stream or a long poll can outlast its password or token. So an `Identity` keeps
the credential that matched, or the token's expiry, and `Caller.require` checks it again with each permission. Checking
only that the user exists would keep a stream open after a leaked password was replaced.

Nothing may be awaited between the check of a password and the read of its credential. A change in between would pair
the old password with the new credential.
"""

import base64
import hmac
from asyncio.tasks import sleep
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from exactlog.broker.security.audit import HTTP
from exactlog.broker.services import BrokerServices
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.config.listeners import SecurityProtocol
from exactlog.core.model.authorization import ANONYMOUS
from exactlog.core.model.errors import UnavailableError
from exactlog.core.security.credentials import Credential
from exactlog.core.security.sasl import SaslError
from exactlog.http.problems import ProblemError, unavailable
from exactlog.storage.guarded_clock import time_left_ms

_FORWARDED_BYTES_MAX: Final = 200
_EXPIRED: Final = "the token has expired"
_CHALLENGE: Final = {"www-authenticate": 'Basic realm="exactlog", charset="UTF-8"'}  # makes a browser prompt


class Identity(Struct, frozen=True):
    """An authenticated client. `credential` is set if it used a password, and is what that password matched."""

    principal: str = ANONYMOUS
    credential: Credential | None = None
    token_expires_ms: int | None = None

    def check_is_current(self, services: BrokerServices) -> None:
        """Raise a 401 problem if the user was deleted or got another password, or if its token has expired."""
        if self.token_expires_ms is not None and not time_left_ms(services.clock, self.token_expires_ms):
            raise _invalid_token(_EXPIRED)
        if self.credential is not None:
            current = services.access.state.credential(self.principal.removeprefix("User:"))
            if current != self.credential:
                raise _unauthenticated(services.config)


def accepts_certificates(config: BrokerConfig) -> bool:
    """Return whether HTTP asks for client certificates, which it does if an SSL listener would."""
    protocols = {config.http_protocol, *(listener.protocol for listener in config.client_listeners)}
    return config.http_protocol.has_tls and config.ssl_client_auth != "none" and SecurityProtocol.SSL in protocols


class Authenticator:
    """Authenticates the requests of one server.

    Attributes:
        is_required: whether a request without any proof is rejected.
    """

    def __init__(self, services: BrokerServices) -> None:
        config = services.config
        self._services = services
        self._audit = services.access.audit
        self._token = config.http_token.encode()
        self._has_users = config.http_protocol.has_sasl
        needs_certificate = accepts_certificates(config) and config.ssl_client_auth == "required"
        self.is_required = bool(self._token) or self._has_users or needs_certificate

    async def identify(self, headers: Mapping[bytes, bytes], *, certified: str, host: str) -> Identity:
        """Return the client's identity, or raise a 401 problem. `certified` is the principal of its TLS handshake."""
        services, header = self._services, headers.get(b"authorization")
        if header is None or not (self._token or self._has_users):
            if self.is_required and certified == ANONYMOUS:
                raise _unauthenticated(services.config)
            if certified != ANONYMOUS:
                self._report_login(certified, "certificate", headers, host)
            return Identity(certified)
        name, secret = _parse(header)
        if self._token and hmac.compare_digest(secret, self._token):
            self._report_login(ANONYMOUS, "token", headers, host)
            return Identity()
        if self._has_users and services.access.tokens is not None and header[:7].lower() == b"bearer ":
            return await self._identify_bearer(secret, headers, host)
        user, password = _text(name), _text(secret)
        is_right = self._has_users and await services.access.passwords.check(user, password)
        if is_right and password and (credential := services.access.state.credential(user)):
            self._report_login(f"User:{user}", "Basic", headers, host)
            return Identity(f"User:{user}", credential)
        known = user if user in services.access.state.users else None
        self._audit.failed_login(host, HTTP, "invalid credentials", known, **_forwarded_for(headers))
        await sleep(services.config.connection_failed_authentication_delay_ms / 1000)
        raise _unauthenticated(services.config)

    async def _identify_bearer(self, token: bytes, headers: Mapping[bytes, bytes], host: str) -> Identity:
        services = self._services
        assert services.access.tokens is not None
        try:
            bearer = await services.access.tokens.check(token)
        except UnavailableError as error:
            self._audit.failed_login(host, HTTP, str(error), **_forwarded_for(headers))
            raise unavailable(str(error)) from error
        except SaslError as error:
            reason = str(error)
        else:
            if time_left_ms(services.clock, bearer.expires_ms):  # as on a listener, the clock skew extends no session
                self._report_login(f"User:{bearer.user}", "Bearer", headers, host)
                return Identity(f"User:{bearer.user}", token_expires_ms=bearer.expires_ms)
            reason = _EXPIRED
        self._audit.failed_login(host, HTTP, reason, **_forwarded_for(headers))
        await sleep(services.config.connection_failed_authentication_delay_ms / 1000)
        raise _invalid_token(reason)

    def _report_login(self, principal: str, mechanism: str, headers: Mapping[bytes, bytes], host: str) -> None:
        if self._audit.is_on:
            self._audit.login(principal, host, HTTP, mechanism, **_forwarded_for(headers))


def _forwarded_for(headers: Mapping[bytes, bytes]) -> dict[str, str]:
    """Return the client's address according to a proxy, for the audit log. A proxy appends it to the client's text."""
    claimed = headers.get(b"x-forwarded-for")
    return {} if claimed is None else {"forwarded_for": claimed[-_FORWARDED_BYTES_MAX:].decode("latin-1")}


def _parse(header: bytes) -> tuple[bytes, bytes]:
    """Return the user and the secret of an Authorization header. Both are empty if it is malformed."""
    scheme, _, value = header.partition(b" ")
    if scheme.lower() == b"bearer":
        return b"", value.strip()
    try:
        user, _, password = (base64.b64decode(value) if scheme.lower() == b"basic" else b"").partition(b":")
    except ValueError:
        return b"", b""
    return user, password


def _text(content: bytes) -> str:
    try:
        return content.decode()
    except UnicodeDecodeError:
        return ""


def _invalid_token(reason: str) -> ProblemError:
    challenge = {"www-authenticate": 'Bearer realm="exactlog", error="invalid_token"'}
    return ProblemError(401, "not-allowed", reason, hint="Get a new token for this broker.", headers=challenge)


def _unauthenticated(config: BrokerConfig) -> ProblemError:
    if config.http_protocol.has_sasl and config.has_tokens:
        hint = "Send `Authorization: Bearer TOKEN`, or a user name and password, as in `curl -u NAME`."
    elif config.http_protocol.has_sasl:
        hint = "Send a user name and password with Basic authentication."
    elif config.http_token:
        hint = "Send `Authorization: Bearer TOKEN`. In a browser, enter the token as the password of any user."
    else:
        hint = "Connect with a client certificate, as in `curl --cert FILE`."
    detail = "the request has no credentials, or wrong ones"
    return ProblemError(401, "not-allowed", detail, hint=hint, headers=_CHALLENGE)
