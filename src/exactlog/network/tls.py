"""TLS for accepted connections, as a layer between a socket's transport and a protocol.

asyncio's own TLS hides a connection from its protocol until the handshake is over, so no connection limit would count
it. It also drops the alert that tells a client why its certificate was rejected, and allocates 256 KB per connection.
"""

import asyncio
import base64
import logging
import re
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast

from exactlog.core.config.broker_configs import BrokerConfig
from exactlog.core.model.authorization import ANONYMOUS
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.certificates import expiry_s, principal_of

_logger = logging.getLogger(__name__)

_HANDSHAKE_RECORD: Final = 0x16
_READ_BYTES: Final = 64 * 1024
_WRITE_BYTES: Final = 128 * 1024
"""Large responses are encrypted in pieces of this size, because a `MemoryBIO` keeps its largest size forever."""
_VERIFY_MODES: Final = {"none": ssl.CERT_NONE, "requested": ssl.CERT_OPTIONAL, "required": ssl.CERT_REQUIRED}
_PEM_CERTIFICATE: Final = re.compile(rb"-----BEGIN (?:TRUSTED |X509 )?CERTIFICATE-----(.*?)-----END", re.DOTALL)


class Certificates:
    """The broker's certificate, key and authorities. They are reloaded when one of their files changes.

    Args:
        client_auth: a value of `ssl.client.auth`.

    Raises:
        ConfigError: a file cannot be loaded.
    """

    def __init__(self, config: BrokerConfig, client_auth: str) -> None:
        self._config = config
        self._verify_mode = _VERIFY_MODES[client_auth]
        self._stamp = self._read_stamp()
        self._context = self._load()

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection. Files that are unusable, perhaps half replaced, are not used."""
        stamp = self._read_stamp()
        if stamp != self._stamp:
            self._stamp = stamp
            try:
                self._context = self._load()
                _logger.info("reloaded the TLS certificate %s", self._config.ssl_certificate_location)
            except ConfigError as error:
                _logger.warning("the previous TLS certificate stays in use: %s", error)
        return self._context

    def _read_stamp(self) -> list[tuple[int, int, int]]:
        config, stamp = self._config, []
        for path in filter(None, (config.ssl_certificate_location, config.ssl_key_location, config.ssl_ca_location)):
            with suppress(OSError):  # a missing file changes the stamp, and `_load` reports it
                status = Path(path).stat()
                stamp.append((status.st_ino, status.st_ctime_ns, status.st_size))
        return stamp

    def _load(self) -> ssl.SSLContext:
        config = self._config
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.options |= ssl.OP_NO_RENEGOTIATION | ssl.OP_NO_TICKET
        context.num_tickets = 0  # a resumed session would skip the check of the client's certificate
        context.verify_mode = self._verify_mode
        certificate, key = config.ssl_certificate_location, config.ssl_key_location
        files = f"ssl.certificate.location {certificate} with ssl.key.location {key or certificate}"
        try:
            context.load_cert_chain(certificate, key or None, config.ssl_key_password)
            if self._verify_mode != ssl.CERT_NONE:
                files = f"ssl.ca.location {config.ssl_ca_location}"
                context.load_verify_locations(config.ssl_ca_location)
        except OSError as error:
            hint = "Use readable PEM files. The key must match the certificate; if encrypted, set ssl.key.password."
            raise ConfigError(f"cannot load {files}: {_reason(error)}", hint=hint) from error
        return context


def _principal(tls: ssl.SSLObject) -> str:
    """Return the principal of the verified client certificate, or the anonymous user."""
    subject: Any = (tls.getpeercert() or {}).get("subject")
    certificate = tls.getpeercert(binary_form=True)
    return principal_of(certificate, subject) if certificate and subject else ANONYMOUS


def certificate_expiries_s(path: str) -> list[int]:
    """Return when each certificate of a PEM file expires, or nothing while the file is unusable."""
    try:
        return [expiry_s(base64.b64decode(each)) for each in _PEM_CERTIFICATE.findall(Path(path).read_bytes())]
    except OSError, ValueError, IndexError:
        return []


def _reason(error: OSError) -> str:
    reason = getattr(error, "verify_message", None) or (getattr(error, "reason", None) or "").lower().replace("_", " ")
    return reason or ("it is not valid PEM" if isinstance(error, ssl.SSLError) else str(error.strerror))


class TlsLayer(asyncio.Protocol):
    """The protocol of the socket, and the transport of `inner`.

    `inner` is connected as soon as the socket is, so that its limits and timeouts cover the handshake. It receives data
    only after the handshake. Anything that it writes earlier is dropped.

    Args:
        on_established: receives the client's principal.
        on_failed: receives the client's host and the reason why its handshake failed.
    """

    def __init__(
        self,
        inner: asyncio.Protocol | asyncio.BufferedProtocol,
        context: ssl.SSLContext,
        *,
        on_established: Callable[[str], None],
        on_failed: Callable[[str, str], None],
    ) -> None:
        self._inner = inner
        self._on_established = on_established
        self._on_failed = on_failed
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=True)
        self._has_hello = False
        self._is_established = False
        self._is_paused = False
        self._has_peer_ended = False
        self._is_shut = False  # nothing more is decrypted or encrypted

    # --- as the socket's protocol ---

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._socket = socket = cast("asyncio.Transport", transport)
        self.is_closing = socket.is_closing
        self.get_write_buffer_size = socket.get_write_buffer_size
        self.set_write_buffer_limits = socket.set_write_buffer_limits
        self._inner.connection_made(cast("asyncio.Transport", self))

    def data_received(self, data: bytes) -> None:
        if self._is_shut:
            return
        if not self._has_hello and data[0] != _HANDSHAKE_RECORD:
            self._fail("the client did not start a TLS handshake; is it configured for TLS?")
            return
        self._has_hello = True
        self._incoming.write(data)
        self._receive()

    def eof_received(self) -> None:
        self._inner.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_shut = True
        self._inner.connection_lost(exc)

    def pause_writing(self) -> None:
        self._inner.pause_writing()

    def resume_writing(self) -> None:
        self._inner.resume_writing()

    # --- as the inner protocol's transport ---

    def get_extra_info(self, name: str, default: object = None) -> object:
        return self._tls.context if name == "sslcontext" else self._socket.get_extra_info(name, default)

    def write(self, data: bytes | bytearray | memoryview) -> None:
        self.writelines((data,))

    def writelines(self, parts: Iterable[bytes | bytearray | memoryview]) -> None:
        if self._is_established and not self._is_shut:
            for part in parts:
                for start in range(0, len(part), _WRITE_BYTES):
                    self._tls.write(memoryview(part)[start : start + _WRITE_BYTES])
                    if self._outgoing.pending >= _WRITE_BYTES:
                        self._send()
            self._send()

    def write_eof(self) -> None:
        self._shut()
        self._socket.write_eof()

    def close(self) -> None:
        self._shut()
        self._socket.close()

    def abort(self) -> None:
        self._is_shut = True
        self._socket.abort()

    def pause_reading(self) -> None:
        self._is_paused = True
        if not self.is_closing():
            self._socket.pause_reading()

    def resume_reading(self) -> None:
        self._is_paused = False
        asyncio.get_running_loop().call_soon(self._resume)

    # ---

    def _resume(self) -> None:
        """Deliver the buffered data before reading the socket, because the end of the stream must not overtake it."""
        self._receive()
        if not self._is_paused and not self.is_closing():
            self._socket.resume_reading()

    def _receive(self) -> None:
        inner, tls, incoming = self._inner, self._tls, self._incoming
        try:
            if not self._is_established and not self._is_shut:
                tls.do_handshake()
                self._is_established = True
                self._on_established(_principal(tls))
            while not (self._is_paused or self._is_shut or self._has_peer_ended) and (
                incoming.pending or tls.pending()
            ):
                if isinstance(inner, asyncio.BufferedProtocol):
                    if count := self._decrypt(memoryview(inner.get_buffer(-1))):
                        inner.buffer_updated(count)
                elif count := self._decrypt(buffer := memoryview(bytearray(_READ_BYTES))):
                    inner.data_received(bytes(buffer[:count]))
        except ssl.SSLWantReadError:
            pass  # the handshake needs more data
        except ssl.SSLError as error:
            self._fail(_reason(error))
        self._send()
        if self._has_peer_ended and not self._is_paused and not self.is_closing():
            inner.eof_received()
            self.close()

    def _decrypt(self, buffer: memoryview) -> int:
        """Fill the buffer from as many TLS records as have arrived, so that their requests share a group commit."""
        tls, size, filled = self._tls, len(buffer), 0
        try:
            while filled < size and (self._incoming.pending or tls.pending()):
                count = cast("int", tls.read(size - filled, buffer[filled:]))
                if not count:
                    self._has_peer_ended = True
                    break
                filled += count
        except ssl.SSLWantReadError:
            pass  # the rest of the record has not arrived
        return filled

    def _send(self) -> None:
        if self._outgoing.pending and not self.is_closing():
            self._socket.write(self._outgoing.read())

    def _shut(self) -> None:
        if self._is_established and not self._is_shut:
            with suppress(ssl.SSLError):  # it writes close_notify, then finds that the peer's has not arrived
                self._tls.unwrap()
            self._send()
        self._is_shut = True

    def _fail(self, reason: str) -> None:
        """Send the alert, and discard input until the peer closes. A reset would destroy the alert."""
        self._is_shut = True
        if self._is_established:
            self._socket.abort()
            return
        self._on_failed((self._socket.get_extra_info("peername") or ("unknown",))[0], reason)
        self._send()
        try:
            self._socket.write_eof()
        except OSError:
            self._socket.abort()
