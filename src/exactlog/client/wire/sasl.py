"""The client's side of SASL, on a connection that carries no other request meanwhile."""

import asyncio
import secrets
from typing import Protocol

from exactlog.client.ports import AuthenticationError
from exactlog.client.wire.broker_versions import BrokerVersions
from exactlog.client.wire.rejections import check
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import UnavailableError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from exactlog.core.security.client_properties import ClientProperties
from exactlog.core.security.credentials import SCRAM_MECHANISMS
from exactlog.core.security.sasl import OAUTHBEARER, PLAIN, SaslError, ScramClient, plain_message


class Exchange(Protocol):
    """Sends a request and returns its response."""

    async def __call__[Response: Message](
        self, request: Message, response: type[Response], *, version: int
    ) -> Response: ...


async def log_in(exchange: Exchange, versions: BrokerVersions, properties: ClientProperties) -> int:
    """Authenticate, and return the lifetime of the session in milliseconds, or 0 if it does not expire.

    Raises:
        AuthenticationError: the broker rejected the mechanism or the user, or could not prove its own identity.
    """
    if properties["sasl.mechanism"] == OAUTHBEARER:
        return await _log_in_with_token(exchange, versions, properties)
    mechanism, user, password = (properties[f"sasl.{name}"] for name in ("mechanism", "username", "password"))
    await _choose(exchange, versions, mechanism)

    async def send(message: bytes) -> SaslAuthenticateResponse:
        request, version = SaslAuthenticateRequest(auth_bytes=message), versions.pick(ApiKey.SASL_AUTHENTICATE)
        response = await exchange(request, SaslAuthenticateResponse, version=version)
        if response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED:
            raise AuthenticationError(
                f"{versions.broker}: the broker rejected the user name or password of {user!r} ({mechanism})",
                hint="Check sasl.username and sasl.password, and that the user has a password for this mechanism.",
                kafka_error=ErrorCode.SASL_AUTHENTICATION_FAILED,
            )
        check(response.error_code, f"{versions.broker}: authenticate")
        return response

    if mechanism == PLAIN:
        return (await send(plain_message(user, password))).session_lifetime_ms
    scram = ScramClient(SCRAM_MECHANISMS[mechanism], user, password, nonce=secrets.token_hex(24))
    try:
        challenge = await send(scram.first())
        proof = await send(await asyncio.to_thread(scram.final, challenge.auth_bytes))
        scram.verify(proof.auth_bytes)
    except SaslError as error:
        raise AuthenticationError(f"{versions.broker}: {error}") from error
    return proof.session_lifetime_ms


async def _log_in_with_token(exchange: Exchange, versions: BrokerVersions, properties: ClientProperties) -> int:
    from exactlog.client.wire.token_source import token_source  # noqa: PLC0415  HTTP is slow to import
    from exactlog.core.security.bearer_tokens import bearer_message  # noqa: PLC0415

    async def send(message: bytes) -> SaslAuthenticateResponse:
        version = versions.pick(ApiKey.SASL_AUTHENTICATE)
        return await exchange(SaslAuthenticateRequest(auth_bytes=message), SaslAuthenticateResponse, version=version)

    source = token_source(properties)
    token, is_cached = await source.get()
    await _choose(exchange, versions, OAUTHBEARER)
    response = await send(bearer_message(token, properties.extensions))
    if response.auth_bytes:  # a rejection, whose error follows the acknowledgement
        response = await send(b"\x01")
    if response.session_lifetime_ms <= 0:  # the token was rejected, or has just expired by the broker's clock
        source.forget()
    if response.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED:
        reason = (response.error_message or "").replace(token, "...").removeprefix("Authentication failed: ")
        message = f"{versions.broker}: the broker rejected the token: {reason[:200]!r}"
        if is_cached:  # the retry gets a new one
            raise UnavailableError(message)
        hint = "Check that the token is current, and has the issuer and audience that the broker expects."
        raise AuthenticationError(message, hint=hint, kafka_error=ErrorCode.SASL_AUTHENTICATION_FAILED)
    check(response.error_code, f"{versions.broker}: authenticate")
    return response.session_lifetime_ms


async def check_sasl_is_off(exchange: Exchange, versions: BrokerVersions) -> None:
    """Raise `AuthenticationError` if the listener uses SASL. Only such a listener lists its mechanisms."""
    if not versions.serves(ApiKey.SASL_HANDSHAKE):
        return
    version = versions.pick(ApiKey.SASL_HANDSHAKE)
    response = await exchange(SaslHandshakeRequest(), SaslHandshakeResponse, version=version)
    if response.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM and response.mechanisms:
        raise AuthenticationError(
            f"{versions.broker}: the broker expects SASL ({', '.join(response.mechanisms)})",
            hint="Set security.protocol to SASL_SSL or SASL_PLAINTEXT, with sasl.mechanism, sasl.username and "
            "sasl.password.",
        )


async def _choose(exchange: Exchange, versions: BrokerVersions, mechanism: str) -> None:
    version = versions.pick(ApiKey.SASL_HANDSHAKE, at_least=1)
    response = await exchange(SaslHandshakeRequest(mechanism=mechanism), SaslHandshakeResponse, version=version)
    if response.error_code == ErrorCode.UNSUPPORTED_SASL_MECHANISM:
        raise AuthenticationError(
            f"{versions.broker}: the SASL mechanism {mechanism} is not enabled on the broker",
            hint=f"Set sasl.mechanism. The broker offers {', '.join(response.mechanisms) or 'none'}.",
            kafka_error=ErrorCode.UNSUPPORTED_SASL_MECHANISM,
        )
    if response.error_code == ErrorCode.ILLEGAL_SASL_STATE:
        raise AuthenticationError(
            f"{versions.broker}: the broker does not use SASL on this port",
            hint="Use the port of a SASL listener, or set security.protocol to SSL or PLAINTEXT.",
            kafka_error=ErrorCode.ILLEGAL_SASL_STATE,
        )
    check(response.error_code, f"{versions.broker}: choose a SASL mechanism")
