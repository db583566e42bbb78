"""A connection to one broker. Requests are pipelined, and responses are matched by correlation id."""

import asyncio
import contextlib
import os
import socket
import struct
from typing import Final, Protocol, Self, TypeVar

from exactlog import __version__
from exactlog.client.ports import ClientSettings
from exactlog.client.tasks import stop_task
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.broker_versions import BrokerVersions, served_versions
from exactlog.client.wire.refusals import check
from exactlog.core.codec.message_codec import decode
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, InvariantError, UnavailableError
from exactlog.core.model.limits import FRAME_BYTES_MAX
from exactlog.core.protocol.api_keys import APIS, ApiKey
from exactlog.core.protocol.framing import FRAME_SIZE, frame_request
from exactlog.core.protocol.headers import RequestHeader, decode_response_header, response_header_version
from exactlog.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse

Response = TypeVar("Response", bound=Message)

_CORRELATION_ID: Final = struct.Struct(">i")
_ERROR_CODE: Final = struct.Struct(">h")
_CORRELATION_ID_MAX: Final = 2**31 - 1
_API_VERSIONS_VERSION: Final = 4  # the first that lists features whose lowest level is 0 (KAFKA-17011)


class ConnectionOwner(Protocol):
    """The pool that a connection belongs to."""

    def cap_timeout(self, timeout_ms: int) -> int:
        """Shorten a timeout so that the deadline leaves time to try another broker."""

    def note_failure(self, address: Address, *, timed_out: bool) -> None:
        """Record that a connection to this address has failed."""


class BrokerConnection(Protocol):
    """Carries requests to one broker. `WireConnection` documents the members; the HTTP server has one in process."""

    address: Address
    versions: BrokerVersions

    @property
    def request_timeout_ms(self) -> int: ...

    async def request(
        self, request: Message, response: type[Response], *, version: int, timeout_ms: int | None = None
    ) -> Response: ...
    async def send_without_response(self, request: Message, *, version: int) -> None: ...


class WireConnection:
    """A socket to a broker. A request that times out or is cancelled closes it, and fails the others.

    Attributes:
        address: the broker's address.
        versions: the API versions that the broker supports.
    """

    def __init__(
        self,
        address: Address,
        settings: ClientSettings,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        owner: ConnectionOwner | None = None,
    ) -> None:
        self.address = address
        self.versions = BrokerVersions(str(address), {})
        self._settings = settings
        self._owner = owner
        self._reader = reader
        self._writer = writer
        self._pending: dict[int, asyncio.Future[bytes]] = {}
        self._correlation_id = 0
        self._lost: str | None = None  # the reason, once it is lost
        self._receiving = asyncio.create_task(self._receive())

    @classmethod
    async def open(cls, address: Address, settings: ClientSettings, owner: ConnectionOwner | None = None) -> Self:
        """Connect and negotiate API versions. Raise `UnavailableError` if either fails or times out."""
        timeout_ms = settings.connect_timeout_ms if owner is None else owner.cap_timeout(settings.connect_timeout_ms)
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                reader, writer = await asyncio.open_connection(address.host, address.port)
        except TimeoutError as error:
            raise UnavailableError(f"{address}: no connection within {timeout_ms} ms") from error
        except OSError as error:
            raise UnavailableError(
                f"{address}: {_reason(error)}",
                hint="is a broker running there? `exactlog serve` starts one; --bootstrap names another",
            ) from error
        connection = cls(address, settings, reader, writer, owner)
        try:
            await connection._negotiate(timeout_ms=min(timeout_ms, settings.request_timeout_ms))
        except BaseException:
            await connection.close()
            raise
        return connection

    @property
    def is_closed(self) -> bool:
        """Whether the connection has been closed or lost."""
        return self._lost is not None

    @property
    def request_timeout_ms(self) -> int:
        """The default time to wait for a response."""
        timeout_ms = self._settings.request_timeout_ms
        return timeout_ms if self._owner is None else self._owner.cap_timeout(timeout_ms)

    async def request(
        self, request: Message, response: type[Response], *, version: int, timeout_ms: int | None = None
    ) -> Response:
        """Send a request and return its response.

        Args:
            request: the message to send.
            response: the type of the response.
            version: the API version of both.
            timeout_ms: how long to wait; None selects `request_timeout_ms`.

        Raises:
            UnavailableError: the connection was lost or the request timed out. The broker may have applied it.
            DecodeError: the response is malformed.
        """
        frame = await self._exchange(request, version=version, timeout_ms=timeout_ms)
        return self._decode(response, frame, version=version)

    async def send_without_response(self, request: Message, *, version: int) -> None:
        """Send a Produce request with acks=0. Raise `UnavailableError` if the connection is lost."""
        self._write(request, version=version)
        self._writer.transport.set_write_buffer_limits(0)  # flush fully, so that a close cannot drop it
        await self._drain()

    def give_up(self) -> None:
        """Close the socket without waiting. Pending requests fail with `UnavailableError`."""
        self._fail("closed by the client")
        self._receiving.cancel()

    async def close(self) -> None:
        """Close the socket and wait until it is closed. Pending requests fail with `UnavailableError`."""
        self.give_up()
        await stop_task(self._receiving)
        with contextlib.suppress(OSError):
            await self._writer.wait_closed()

    # -----------------------------------------------------------------------------------------------------------

    async def _negotiate(self, *, timeout_ms: int) -> None:
        """Request API versions. A broker that lacks our version lists its own in a version 0 response (KIP-511)."""
        version = _API_VERSIONS_VERSION
        frame = await self._exchange(_api_versions_request(), version=version, timeout_ms=timeout_ms)
        if _begins_with_unsupported_version(frame):
            rejection = self._decode(ApiVersionsResponse, frame, version=0)
            known = served_versions(str(self.address), rejection).served.get(ApiKey.API_VERSIONS)
            version = min(version, known.highest) if known else 0
            frame = await self._exchange(_api_versions_request(), version=version, timeout_ms=timeout_ms)
        reply = self._decode(ApiVersionsResponse, frame, version=version)
        check(reply.error_code, f"{self.address}: request API versions")
        self.versions = served_versions(str(self.address), reply)

    async def _exchange(self, request: Message, *, version: int, timeout_ms: int | None = None) -> bytes:
        correlation_id = self._write(request, version=version)
        reply: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        reply.add_done_callback(_retrieve_exception)
        self._pending[correlation_id] = reply
        timeout_ms = self.request_timeout_ms if timeout_ms is None else timeout_ms
        try:
            async with asyncio.timeout(timeout_ms / 1000):
                await self._drain()
                return await reply
        except TimeoutError as error:
            name = APIS[request.api_key].name
            self._fail(f"no response to {name} within {timeout_ms} ms", timed_out=True)
            raise UnavailableError(f"{self.address}: no response to {name} within {timeout_ms} ms") from error
        except asyncio.CancelledError:
            self._fail("a request on it was cancelled")
            raise

    def _write(self, request: Message, *, version: int) -> int:
        if self._lost is not None:
            raise self._lost_error()
        self._correlation_id = self._correlation_id + 1 if self._correlation_id < _CORRELATION_ID_MAX else 1
        if self._correlation_id in self._pending:
            raise InvariantError(f"{self.address}: correlation id {self._correlation_id} is still in use")
        header = RequestHeader(
            api_key=request.api_key,
            api_version=version,
            correlation_id=self._correlation_id,
            client_id=self._settings.client_id,
        )
        self._writer.writelines(frame_request(header, request))
        return self._correlation_id

    async def _drain(self) -> None:
        try:
            await self._writer.drain()
        except OSError as error:
            self._fail(_reason(error))
            raise self._lost_error() from error

    def _decode(self, response: type[Response], frame: bytes, *, version: int) -> Response:
        header_version = response_header_version(response.api_key, version)
        try:
            _, position = decode_response_header(frame, header_version=header_version)
            return decode(response, version, frame, position)
        except DecodeError as error:
            name = APIS[response.api_key].name
            raise DecodeError(f"{self.address}: malformed response to {name} version {version}: {error}") from error

    async def _receive(self) -> None:
        try:
            while True:
                (size,) = FRAME_SIZE.unpack(await self._reader.readexactly(FRAME_SIZE.size))
                if not _CORRELATION_ID.size <= size <= FRAME_BYTES_MAX:
                    self._fail(f"the peer sent a frame of {size} bytes; is it a Kafka broker?")
                    return
                frame = await self._reader.readexactly(size)
                (correlation_id,) = _CORRELATION_ID.unpack_from(frame)
                reply = self._pending.pop(correlation_id, None)
                if reply is None:
                    self._fail(f"the peer sent the unknown correlation id {correlation_id}; is it a Kafka broker?")
                    return
                if not reply.done():
                    reply.set_result(frame)
        except asyncio.IncompleteReadError:
            self._fail("the broker closed the connection")
        except OSError as error:
            self._fail(_reason(error))
        finally:
            self._fail("the receiving task has stopped")

    def _fail(self, reason: str, *, timed_out: bool = False) -> None:
        """Mark the connection as lost, and fail all pending requests."""
        if self._lost is not None:
            return
        self._lost = reason
        if self._owner is not None:
            self._owner.note_failure(self.address, timed_out=timed_out)
        self._writer.transport.abort()  # close() would wait for a broker that has stopped reading
        pending, self._pending = self._pending, {}
        for reply in pending.values():
            if not reply.done():
                reply.set_exception(self._lost_error())

    def _lost_error(self) -> UnavailableError:
        return UnavailableError(f"{self.address}: connection lost: {self._lost}")


def _api_versions_request() -> ApiVersionsRequest:
    return ApiVersionsRequest(client_software_name="exactlog", client_software_version=__version__)


def _begins_with_unsupported_version(frame: bytes) -> bool:
    (error_code,) = _ERROR_CODE.unpack_from(frame, _CORRELATION_ID.size) if len(frame) >= 6 else (0,)
    return bool(error_code == ErrorCode.UNSUPPORTED_VERSION)


def _reason(error: OSError) -> str:
    """Return the operating system's error text, which asyncio replaces with its own."""
    if error.errno is None or isinstance(error, socket.gaierror):
        return error.strerror or str(error)
    return os.strerror(error.errno)


def _retrieve_exception(reply: asyncio.Future[bytes]) -> None:
    """Retrieve the exception, so that asyncio does not log it if the caller has already failed."""
    if not reply.cancelled():
        reply.exception()
