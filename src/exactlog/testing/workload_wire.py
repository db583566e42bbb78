"""Connects a workload to a real broker with raw Kafka requests and no hidden retries.

Transaction version 2 uses the request versions of Kafka 4.x, where a write adds its partition to the transaction
implicitly. Version 1 uses those of Kafka 3.x, as older clients do with any broker.
"""

import itertools
import socket
import struct
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from exactlog.core.codec.message_codec import decode, encode_bytes
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.headers import (
    RequestHeader,
    decode_response_header,
    encode_request_header,
    response_header_version,
)
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest, CreateTopicsResponse
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.testing.workloads.calls import (
    Call,
    Response,
)
from exactlog.testing.workloads.requests import Reply, coordinators_of, request_of

_TIMEOUT_S: Final = 30
_SIZE: Final = struct.Struct(">i")


class WireSystem:
    """A `System` for a single broker that is reached over TCP."""

    def __init__(
        self, address: Callable[[], tuple[str, int]], *, crash: Callable[[], None], transaction_version: int = 2
    ) -> None:
        """Take `address`, which is called before each connection, and `crash`, which kills and restarts the broker."""
        self.transaction_version = transaction_version
        self._address = address
        self._crash = crash
        self._sessions: list[WireSession] = []

    def create_topic(self, name: str, partition_count: int) -> None:
        """Create a topic.

        Raises:
            KafkaError: CreateTopics failed.
        """
        topic = CreatableTopic(name=name, num_partitions=partition_count, replication_factor=1)
        request = CreateTopicsRequest(topics=(topic,), timeout_ms=_TIMEOUT_S * 1000)
        session = self.connect()
        body = session.ask(request, 7)
        session.drop()
        (created,) = decode(CreateTopicsResponse, 7, body).topics
        if created.error_code:
            raise KafkaError(ErrorCode(created.error_code), f"create topic {name}: {created.error_message}")

    def connect(self) -> WireSession:
        session = WireSession(self._address, transaction_version=self.transaction_version)
        self._sessions.append(session)
        return session

    def crash(self) -> None:
        self._crash()

    def close(self) -> None:
        for session in self._sessions:
            session.drop()


class WireSession:
    """A `Session` that connects on first use."""

    def __init__(self, address: Callable[[], tuple[str, int]], *, transaction_version: int) -> None:
        self._address = address
        self._version = transaction_version
        self._socket: socket.socket | None = None
        self._correlation_ids = itertools.count(1)
        self._reply: Reply | None = None
        self._last_request = (0, 0)
        self._coordinators: set[tuple[int, str]] = set()

    def start(self, call: Call) -> None:
        with suppress(OSError):
            self._find_coordinator(call)
            request, version, reply = request_of(call, self._version)
            self._reply = reply
            self._send(request, version)

    def finish(self) -> Response | None:
        reply, self._reply = self._reply, None
        if reply is None or self._socket is None:
            return None
        try:
            response = reply(self._receive())
        except OSError, EOFError:
            self.drop()
            return None
        if response.error_code in {ErrorCode.NOT_COORDINATOR, ErrorCode.COORDINATOR_NOT_AVAILABLE}:
            self._coordinators.clear()
        return response

    def drop(self) -> None:
        if self._socket is not None:
            self._socket.close()
        self._socket, self._reply = None, None

    def ask(self, request: Message, version: int) -> bytes:
        """Send a request and return the response body.

        Raises:
            OSError: the connection failed.
            EOFError: the broker closed the connection.
        """
        self._send(request, version)
        return self._receive()

    def _find_coordinator(self, call: Call) -> None:
        """Send FindCoordinator so that the broker creates its internal topics. The only broker is the coordinator."""
        for key in coordinators_of(call) - self._coordinators:
            with suppress(EOFError):
                self.ask(FindCoordinatorRequest(key_type=key[0], coordinator_keys=(key[1],)), 4)
                self._coordinators.add(key)

    def _send(self, request: Message, version: int) -> None:
        if self._socket is None:
            self._socket = socket.create_connection(self._address(), timeout=_TIMEOUT_S)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        header = RequestHeader(
            api_key=request.api_key,
            api_version=version,
            correlation_id=next(self._correlation_ids),
            client_id="exactlog-workload",
        )
        frame = encode_request_header(header) + encode_bytes(request, version)
        self._last_request = (request.api_key, version)
        self._socket.sendall(_SIZE.pack(len(frame)) + frame)

    def _receive(self) -> bytes:
        (size,) = _SIZE.unpack(self._exactly(_SIZE.size))
        frame = self._exactly(size)
        _, body = decode_response_header(frame, header_version=response_header_version(*self._last_request))
        return frame[body:]

    def _exactly(self, size: int) -> bytes:
        assert self._socket is not None
        received = bytearray()
        while len(received) < size:
            part = self._socket.recv(size - len(received))
            if not part:
                raise EOFError
            received += part
        return bytes(received)
