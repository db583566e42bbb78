"""Authenticates one connection of a SASL listener.

Until the exchange succeeds, the connection's frames come here instead of to the dispatcher, so no API can be reached by
mistake. The order is ApiVersions (optional), SaslHandshake, then the mechanism's messages. Anything else closes the
connection, as in Kafka. The broker's own handler responds to ApiVersions.
"""

import asyncio
import secrets
from asyncio.tasks import sleep
from typing import Final

from exactlog.broker.security.access import AccessControl
from exactlog.core.codec.message_codec import decode, encode
from exactlog.core.codec.message_schema import Message
from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_request_header,
    encode_response_header,
    response_header_version,
)
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from exactlog.core.security.credentials import SCRAM_MECHANISMS
from exactlog.core.security.sasl import PLAIN, SaslError, ScramServer, parse_plain_message, wrong_credentials
from exactlog.network import Connection, Reply
from exactlog.network.connection import ConnectionOwner

_API_VERSIONS_MAX: Final = 3  # a client needs two if the broker does not know its first version


class SaslLogin:
    """The state of one connection's SASL exchange."""

    def __init__(self, config: BrokerConfig, access: AccessControl, server: ConnectionOwner) -> None:
        self._config = config
        self._access = access
        self._server = server
        self._api_versions_count = 0
        self._mechanism = ""
        self._has_bare_frames = False
        self._scram: ScramServer | None = None
        self._user = ""
        self._step: asyncio.Task[None] | None = None

    def frame_received(self, connection: Connection, frame: bytearray, reply: Reply) -> None:
        """Handle a frame of a connection that is not authenticated yet."""
        if self._has_bare_frames:
            self._start_step(connection, bytes(frame), None, reply)
            return
        try:
            header, body = decode_request_header(frame)
            key, version = header.api_key, header.api_version
            if key == ApiKey.API_VERSIONS and not self._mechanism and self._api_versions_count < _API_VERSIONS_MAX:
                self._api_versions_count += 1
                self._server.handler.frame_received(connection, frame, reply)
            elif key != (ApiKey.SASL_AUTHENTICATE if self._mechanism else ApiKey.SASL_HANDSHAKE):
                self._reject(connection, f"the client sent {APIS[key].name} first; is it configured for SASL?")
            elif version not in APIS[key].versions:
                self._reject(connection, f"{APIS[key].name} version {version} is not supported")
            elif self._mechanism:
                request = decode(SaslAuthenticateRequest, version, frame, body)
                self._start_step(connection, request.auth_bytes, header, reply)
            else:
                self._choose(connection, decode(SaslHandshakeRequest, version, frame, body).mechanism, header, reply)
        except DecodeError:  # its message could quote a password
            self._reject(connection, "the client sent a malformed request")

    def connection_closed(self) -> None:
        if self._step is not None:
            self._step.cancel()

    def _choose(self, connection: Connection, mechanism: str, header: RequestHeader, reply: Reply) -> None:
        enabled = self._config.sasl_enabled_mechanisms
        error_code = ErrorCode.NONE if mechanism in enabled else ErrorCode.UNSUPPORTED_SASL_MECHANISM
        _respond(reply, header, SaslHandshakeResponse(error_code=error_code, mechanisms=enabled))
        if mechanism in enabled:
            self._mechanism, self._has_bare_frames = mechanism, header.api_version == 0
        else:
            self._reject(connection, f"the mechanism {mechanism[:32]!r} is not enabled")

    def _start_step(self, connection: Connection, message: bytes, header: RequestHeader | None, reply: Reply) -> None:
        # The hold also ends the connection's loop over frames, which looks up its handler only when it starts.
        connection.hold()
        self._step = asyncio.get_running_loop().create_task(self._run_step(connection, message, header, reply))

    async def _run_step(
        self, connection: Connection, message: bytes, header: RequestHeader | None, reply: Reply
    ) -> None:
        try:
            response, is_proven = await self._evaluate(message)
        except SaslError as error:
            users = self._access.state.users
            reason = str(error) if users else "the broker has no users; see `exactlog user add --help`"
            known = self._user if self._user in users else None
            self._access.audit.failed_login(connection.peer.host, connection.listener, reason, known)
            await sleep(self._config.connection_failed_authentication_delay_ms / 1000)
            if header is not None:
                failure = SaslAuthenticateResponse(
                    error_code=ErrorCode.SASL_AUTHENTICATION_FAILED, error_message=f"Authentication failed: {error}"
                )
                _respond(reply, header, failure)
            connection.close("authentication-failed")
            return
        if is_proven:
            self._access.audit.login(f"User:{self._user}", connection.peer.host, connection.listener, self._mechanism)
        if header is None:
            reply.send([response])
        else:
            _respond(reply, header, SaslAuthenticateResponse(error_message=None, auth_bytes=response))
        if is_proven:
            connection.authenticate(f"User:{self._user}", is_revoked=self._access.watch_deletion(self._user))
        connection.release()

    async def _evaluate(self, message: bytes) -> tuple[bytes, bool]:
        """Return the broker's next message, and whether the user is now proven."""
        if self._mechanism == PLAIN:
            self._user, password = parse_plain_message(message)
            if not await self._access.passwords.check(self._user, password):
                raise wrong_credentials()
            return b"", True
        state, mechanism = self._access.state, SCRAM_MECHANISMS[self._mechanism]
        if self._scram is None:
            self._scram = ScramServer(
                message, lambda user: state.credential_or_decoy(user, mechanism), nonce=secrets.token_hex(24)
            )
            self._user = self._scram.user
            return self._scram.challenge, False
        proof = self._scram.finish(message)
        if state.credential(self._user, mechanism) != self._scram.credential:  # it changed during the exchange
            raise wrong_credentials()
        return proof, True

    def _reject(self, connection: Connection, reason: str) -> None:
        self._access.audit.failed_login(connection.peer.host, connection.listener, reason)
        connection.close("authentication-failed")


def _respond(reply: Reply, header: RequestHeader, response: Message) -> None:
    header_version = response_header_version(header.api_key, header.api_version)
    head = encode_response_header(header.correlation_id, header_version=header_version)
    reply.send([head, *encode(response, header.api_version)])
