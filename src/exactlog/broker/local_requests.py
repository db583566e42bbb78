"""Passes request frames to the broker's dispatcher without a socket.

The broker handles them as it handles any client's, with the same validation, authorization, metrics and injected
faults. Each request gets its own connection object, so a request that waits or fails does not affect any other.
"""

import asyncio
import logging
from typing import Any

from exactlog.broker.dispatch import Dispatcher
from exactlog.core.model.authorization import ANONYMOUS
from exactlog.network.connection import Peer
from exactlog.network.reply import Reply

_logger = logging.getLogger(__name__)


class LocalRequests:
    """The dispatcher of the broker in this process.

    Attributes:
        is_closed: set when the broker has stopped. Its storage is then closed, so no request may reach it.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.is_closed = False
        self._dispatcher = dispatcher

    async def exchange(
        self, peer: Peer, frame: bytearray, *, timeout_ms: int, principal: str = ANONYMOUS, listener: str = ""
    ) -> bytes | str:
        """Execute a request on behalf of the client at `peer`.

        Returns:
            The response with its header, or the reason why none came. The broker may then have applied the request.
        """
        if self.is_closed:
            return "stopped"
        loop = asyncio.get_running_loop()
        connection = _OneRequest(peer, principal, listener, loop.create_future())
        reply = Reply(connection)
        timer = loop.call_later(timeout_ms / 1000, connection.close, "timeout")
        try:
            self._dispatch(connection, frame, reply)
            failure = await connection.finished
        finally:
            timer.cancel()
            connection.is_closing = True
            if not self.is_closed:
                self._dispatcher.connection_closed(connection)
        return b"".join(reply.parts or ()) if failure is None else failure

    def _dispatch(self, connection: _OneRequest, frame: bytearray, reply: Reply) -> None:
        try:
            self._dispatcher.frame_received(connection, frame, reply)
        except Exception:  # the request may be partly applied, so the caller must see an unknown outcome
            _logger.exception("the handler of a request from %s failed", connection.peer)
            connection.close("handler-error")
        finally:
            self._dispatcher.frames_handled(connection)


class _OneRequest:
    """The broker's view of a connection that carries one request. It implements `RequestSource`.

    Flow control does nothing here, because no second request follows. The caller limits requests in flight.

    Attributes:
        finished: resolves to None when the response is ready, or to the reason why none will come.
    """

    __slots__ = (
        "client_software",
        "finished",
        "has_follower_reads",
        "has_token",
        "id",
        "implicit_session",
        "is_closing",
        "listener",
        "peer",
        "principal",
        "session",
    )

    def __init__(self, peer: Peer, principal: str, listener: str, finished: asyncio.Future[str | None]) -> None:
        self.id = -peer.port  # negative, to differ from the ids of Kafka connections
        self.peer = peer
        self.principal = principal
        self.has_token = False
        self.listener = listener
        self.client_software = ""
        self.has_follower_reads = False
        self.implicit_session: object = None
        self.session: Any = None
        self.is_closing = False
        self.finished = finished

    def response_ready(self, size: int) -> None:  # noqa: ARG002  required by `ResponseQueue`
        if not self.finished.done():
            self.finished.set_result(None)

    def close(self, reason: str) -> None:
        self.is_closing = True
        if not self.finished.done():
            self.finished.set_result(reason)

    def hold(self) -> None: ...
    def release(self) -> None: ...
    def count_deferred(self, byte_count: int) -> None: ...
    def release_deferred(self, byte_count: int) -> None: ...
