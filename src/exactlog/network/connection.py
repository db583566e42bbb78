"""One connection: receives frames, sends responses in request order, and applies backpressure.

The handler is called synchronously for each frame. It responds immediately or later, through the frame's `Reply`. A
response is queued until all earlier ones have been sent. The responses that are ready at the end of a read are sent in
one write, and so are those that become ready within one later iteration of the event loop.

Reading pauses while any of the reasons below applies. Bytes that were already received stay buffered and unparsed.
"""

import asyncio
import logging
from collections.abc import Callable
from typing import Any, Final, NamedTuple, Protocol, cast

from exactlog.core.model.authorization import ANONYMOUS
from exactlog.keepalive import keep_accepted_alive
from exactlog.network.frames import FrameReceiver, FrameSizeError, PartialFrames
from exactlog.network.hangups import has_hung_up
from exactlog.network.limits import FrameOrder, NetworkLimits
from exactlog.network.network_metrics import NetworkMetrics
from exactlog.network.outgoing import Part, write_parts
from exactlog.network.reply import SIZE_BYTES, SKIPPED, Reply, pack_size

_logger = logging.getLogger(__name__)

# The reasons to pause reading, as bit flags. They are plain integers because they are tested for every frame.
_HELD: Final = 1  # the handler called `hold`
_IN_FLIGHT: Final = 2  # too many frames have no response yet
_WAITING_BYTES: Final = 4  # too many response bytes are queued after an unfinished response
_UNWRITTEN_BYTES: Final = 8  # the transport's write buffer is full
_SERVER_WIDE: Final = 16
_DRAINING: Final = 32  # permanent: respond to the frames in flight, then close
_CLOSING: Final = 64  # permanent
_DEFERRED_BYTES: Final = 128  # too many request bytes are deferred in the handler
_ORDER: Final = 256  # the next frame must wait until all earlier ones have their responses

_WRITE_THRESHOLD_BYTES: Final = 1024 * 1024  # write immediately when this many response bytes are ready
_LARGE_WRITE_BYTES: Final = 64 * 1024  # from this size, a write counts in full until it is freed
_HANDLER_FAILED: Final = "connection %d from %s closed: its handler failed"


class Peer(NamedTuple):
    """The remote address of a connection."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host}:{self.port}"


class RequestSource(Protocol):
    """The part of a `Connection` that request handlers use. The HTTP server implements it without a socket."""

    id: int
    peer: Peer
    principal: str
    has_token: bool
    listener: str
    client_software: str
    has_follower_reads: bool
    implicit_session: object
    session: Any
    is_closing: bool

    def hold(self) -> None: ...
    def release(self) -> None: ...
    def count_deferred(self, byte_count: int) -> None: ...
    def release_deferred(self, byte_count: int) -> None: ...
    def close(self, reason: str) -> None: ...


class FrameHandler(Protocol):
    """Handles a server's frames. All calls are made on the event loop's thread.

    If a method raises, the exception is logged and counted, and only that connection is closed.
    """

    def connection_opened(self, connection: Connection) -> None:
        """Handle a new connection."""

    def frame_received(self, connection: Connection, frame: bytearray, reply: Reply) -> None:
        """Handle a frame, given without its size prefix.

        The handler owns the buffer, but cannot resize it until this call returns.
        """

    def frames_handled(self, connection: Connection) -> None:
        """Handle the end of one read. All responses given before this returns are sent in one write."""

    def connection_closed(self, connection: Connection) -> None:
        """Handle the end of a connection. Called exactly once. Later replies are ignored."""


class Login(Protocol):
    """Receives a connection's frames instead of the server's handler, until `Connection.authenticate` removes it."""

    def frame_received(self, connection: Connection, frame: bytearray, reply: Reply) -> None: ...
    def connection_closed(self) -> None: ...


class ConnectionOwner(Protocol):
    """The part of the server that a connection uses."""

    @property
    def handler(self) -> FrameHandler: ...
    @property
    def limits(self) -> NetworkLimits: ...
    @property
    def metrics(self) -> NetworkMetrics: ...
    @property
    def receive_buffer(self) -> memoryview: ...
    @property
    def partial_frames(self) -> PartialFrames: ...
    @property
    def is_vectored(self) -> bool: ...
    @property
    def is_reading_paused(self) -> bool: ...

    def admit(self, connection: Connection) -> bool:
        """Return whether the server accepts the connection."""

    def forget(self, connection: Connection, reason: str) -> None:
        """Remove a closed connection."""

    def schedule(self, connection: Connection) -> None:
        """Call the connection's `take_turn` in the next iteration of the event loop."""

    def note_paused(self, connection: Connection) -> None:
        """Record that the connection is waiting for the server's `resume_reading`."""

    def note_unwritten(self, connection: Connection) -> None:
        """Record that the connection's transport may hold unsent bytes."""

    def note_closing(self, connection: Connection) -> None:
        """Record that the connection has written its last response and is waiting for the peer to read it."""


class Connection(asyncio.BufferedProtocol):
    """A client connection. The methods are grouped by caller: handler, `Reply`, event loop and server.

    Attributes:
        id: unique within the server.
        peer: the remote address.
        principal: who the client has proven to be.
        has_token: whether the proof was a token, so that the principal need not be a stored user.
        listener: the name of the listener that accepted the connection.
        client_software: the name of the client's library, once the handler knows it.
        has_follower_reads: whether the client has fetched on it while this cluster member was a follower.
        implicit_session: what the handler keeps of the previous Fetch request.
        session: per-connection state that belongs to the handler.
        is_closing: whether closing has begun. No more frames are read and later responses are ignored.
    """

    # BufferedProtocol must be the only base: if Protocol were one too, uvloop would call data_received.
    __slots__ = (
        "_deferred_bytes",
        "_frame_order",
        "_frames_max",
        "_has_read",
        "_has_turn",
        "_is_admitted",
        "_is_parsing",
        "_is_reading",
        "_is_revoked",
        "_kinds_in_flight",
        "_large_writes",
        "_login",
        "_login_deadline_ms",
        "_outgoing",
        "_outgoing_bytes",
        "_owner",
        "_pauses",
        "_quiet_since_ms",
        "_reason",
        "_receiver",
        "_replies",
        "_transport",
        "_unsent_bytes",
        "_unsent_bytes_max",
        "_unwritten_bytes",
        "_written_bytes",
        "client_software",
        "has_follower_reads",
        "has_token",
        "id",
        "implicit_session",
        "is_closing",
        "is_noted_unwritten",
        "listener",
        "peer",
        "principal",
        "session",
    )

    def __init__(self, owner: ConnectionOwner, connection_id: int, *, now_ms: int) -> None:
        self.id = connection_id
        self.peer = Peer("", 0)
        self.principal = ANONYMOUS
        self.has_token = False
        self.listener = ""
        self.client_software = ""
        self.has_follower_reads = False
        self.implicit_session: object = None
        self._login: Login | None = None
        self._login_deadline_ms: int | None = None
        self._is_revoked: Callable[[], bool] | None = None
        self.session: Any = None
        self.is_closing = False
        self.is_noted_unwritten = False  # maintained by the server
        self._owner = owner
        self._frames_max = owner.limits.requests_in_flight_max
        self._frame_order = owner.limits.frame_order
        self._transport: asyncio.Transport | None = None
        self._receiver = FrameReceiver(
            owner.receive_buffer, owner.partial_frames, self._evict, frame_bytes_max=owner.limits.frame_bytes_max
        )
        self._replies: list[Reply] = []  # one per frame whose response is not yet collected, oldest first
        self._kinds_in_flight = 0  # of all frames since `_replies` was last empty; see `FrameOrder`
        self._outgoing: list[Part] = []  # collected responses, to be written together
        self._outgoing_bytes = 0
        self._unsent_bytes = 0  # response bytes not yet passed to the transport
        self._unsent_bytes_max = min(
            _WRITE_THRESHOLD_BYTES, owner.limits.pending_bytes_max
        )  # threshold for `_write_backlog`
        self._unwritten_bytes = 0  # size of the transport's write buffer at the last `expire`
        self._written_bytes = 0  # all bytes ever passed to the transport
        self._large_writes: list[tuple[int, int]] = []  # the start and end, within those, of each that is not freed
        self._deferred_bytes = 0
        self._pauses = 0
        self._reason = ""  # why the connection is closing
        self._is_admitted = False
        self._is_reading = True
        self._is_parsing = False
        self._has_turn = False
        self._has_read = False  # since the last `expire`
        self._quiet_since_ms = now_ms

    # --- for the handler -------------------------------------------------------------------------------------

    @property
    def pending_bytes(self) -> int:
        """The memory of unfinished responses. The transport keeps a whole write until it has sent the last byte."""
        if self._transport is None:
            return self._unsent_bytes
        if not self._has_turn:
            self._forget_sent_writes()
        kept_bytes = self._written_bytes - self._large_writes[0][0] if self._large_writes else 0
        return self._unsent_bytes + max(kept_bytes, self._transport.get_write_buffer_size())

    def require_login(self, login: Login | None, *, timeout_ms: int, frame_bytes_max: int) -> None:
        """Limit a new connection's frames and lifetime until `authenticate`. `login` is None if TLS alone decides."""
        self._login = login
        self._login_deadline_ms = self._quiet_since_ms + timeout_ms
        self._receiver.frame_bytes_max = frame_bytes_max

    def authenticate(
        self, principal: str, *, is_revoked: Callable[[], bool] | None = None, keeps_login: bool = False
    ) -> None:
        """Deliver further frames to the server's handler. The connection is closed soon after `is_revoked` is true.

        With `keeps_login`, the login still receives the frames and passes them on, so that it can end the session.
        """
        self.principal = principal
        self._is_revoked = is_revoked
        self._login_deadline_ms = None
        if not keeps_login:
            self._login = None
        self._receiver.frame_bytes_max = self._owner.limits.frame_bytes_max

    def hold(self) -> None:
        """Stop delivering frames until `release`. Calls do not nest."""
        self._pause(_HELD)

    def release(self) -> None:
        """Undo `hold`. Buffered frames are delivered in the next iteration of the event loop."""
        self._unpause(_HELD)

    def count_deferred(self, byte_count: int) -> None:
        """Count a request that the handler has deferred. Reading pauses while too many bytes are deferred."""
        self._deferred_bytes += byte_count
        if self._deferred_bytes > self._owner.limits.pending_bytes_max:
            self._pause(_DEFERRED_BYTES)

    def release_deferred(self, byte_count: int) -> None:
        """Stop counting a deferred request. Pass the same size as when it was deferred."""
        self._deferred_bytes -= byte_count
        if self._deferred_bytes <= self._owner.limits.pending_bytes_max // 2:
            self._unpause(_DEFERRED_BYTES)

    def close(self, reason: str) -> None:
        """Send the responses that are ready and next in order, then close. Other frames get no response.

        Args:
            reason: a constant in kebab case from a small set, because it becomes a metric label.
        """
        if self._transport is None or self.is_closing:
            return
        self._collect()
        self._write()
        self._end(reason)
        self._owner.note_closing(self)
        self._transport.close()

    def abort(self, reason: str = "aborted") -> None:
        """Close immediately and discard unsent responses."""
        if self._transport is None:
            return
        if not self.is_closing:
            self._end(reason)
        self._transport.abort()

    # --- for Reply -------------------------------------------------------------------------------------------

    def response_ready(self, size: int) -> None:
        """Record that a frame has its response. `size` includes the size prefix."""
        self._unsent_bytes += size
        if size >= _LARGE_WRITE_BYTES and not (self.is_noted_unwritten or self.is_closing):
            self._owner.note_unwritten(self)  # one append can complete many fetches before any of them is written
        if not (self._has_turn or self._is_parsing) and self._replies and self._replies[0].parts is not None:
            self._schedule()
        if self._unsent_bytes >= self._unsent_bytes_max:
            self._write_backlog()

    # --- for the event loop ----------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Register with the server and notify the handler."""
        transport = cast("asyncio.Transport", transport)  # uvloop's transport has the methods but not the base class
        self._transport = transport
        self.peer = Peer(*(transport.get_extra_info("peername") or ("unknown", 0))[:2])
        if not self._owner.admit(self):
            return
        self._is_admitted = True
        keep_accepted_alive(transport.get_extra_info("socket"))
        bytes_max = self._owner.limits.pending_bytes_max
        transport.set_write_buffer_limits(high=bytes_max, low=bytes_max // 2)
        try:
            self._owner.handler.connection_opened(self)
        except Exception:
            _logger.exception(_HANDLER_FAILED, self.id, self.peer)
            self._fail()

    def get_buffer(self, sizehint: int) -> memoryview:  # noqa: ARG002  the receiver chooses the size
        return self._receiver.get_buffer()

    def buffer_updated(self, nbytes: int) -> None:
        if self._pauses & _CLOSING:
            return
        self._has_read = True
        self._owner.metrics.bytes_received.value += nbytes
        self._receiver.advance(nbytes)
        self._handle_frames()

    def eof_received(self) -> None:
        """Close the connection. Kafka clients never half-close, so the peer has disconnected."""
        self.close("closed-by-peer")

    def connection_lost(self, exc: Exception | None) -> None:
        """Deregister from the server and notify the handler."""
        if not self.is_closing:
            self._end("closed-by-peer" if exc is None else "lost")
        self._transport = None
        if self._login is not None:
            self._login.connection_closed()
        if not self._is_admitted:
            return
        _logger.debug("connection %d from %s closed: %s", self.id, self.peer, self._reason)
        self._owner.forget(self, self._reason)
        try:
            self._owner.handler.connection_closed(self)
        except Exception:
            _logger.exception(_HANDLER_FAILED, self.id, self.peer)
            self._fail()

    def pause_writing(self) -> None:
        """Pause reading, because the transport's write buffer is full."""
        self._pause(_UNWRITTEN_BYTES)

    def resume_writing(self) -> None:
        """Resume reading, because the write buffer is down to half."""
        self._unpause(_UNWRITTEN_BYTES)

    # --- for the server --------------------------------------------------------------------------------------

    def take_turn(self) -> None:
        """Write the responses that are ready, then resume reading if no reason to pause remains."""
        self._has_turn = False
        self._forget_sent_writes()
        self._flush()
        if self._owner.is_reading_paused:
            self._pause_server_wide()
        if not self._pauses and not self._is_reading and self._handle_frames() and not self._pauses:
            self._resume_reading()

    def resume_server_wide(self) -> None:
        """End the server-wide pause for this connection."""
        self._unpause(_SERVER_WIDE)

    def drain(self) -> None:
        """Stop delivering frames, and close when every delivered frame has its response."""
        self._pause(_DRAINING)
        self._flush()

    def expire(self, *, now_ms: int) -> None:
        """Close the connection if its login is overdue or revoked, or if the peer is idle and is owed nothing."""
        if self._transport is None or self.is_closing:
            return
        if self._login_deadline_ms is not None and now_ms >= self._login_deadline_ms:
            self.abort("authentication-timeout")
            return
        if self._is_revoked is not None and self._is_revoked():
            self.close("user-deleted")
            return
        if self._pauses & _ORDER and self.session and has_hung_up(self._transport):
            self.close("closed-by-peer")  # The handler can then cancel the request that the next frame waits for.
            return
        unwritten_bytes = self._transport.get_write_buffer_size()
        is_owed = bool(self._replies) or bool(self._pauses & (_HELD | _SERVER_WIDE))
        if self._has_read or is_owed or unwritten_bytes < self._unwritten_bytes:
            self._quiet_since_ms = now_ms
        self._has_read = False
        self._unwritten_bytes = unwritten_bytes
        if now_ms - self._quiet_since_ms < self._owner.limits.idle_ms_max:
            return
        if unwritten_bytes:
            self.abort("idle")
        else:
            self.close("idle")

    # -----------------------------------------------------------------------------------------------------------

    def _handle_frames(self) -> bool:
        """Deliver complete frames and write ready responses. Return whether all complete frames were delivered."""
        owner, replies, receiver = self._owner, self._replies, self._receiver
        handler = owner.handler if self._login is None else self._login
        frames_received = owner.metrics.frames_received
        frame_order = self._frame_order
        has_stopped = True
        self._is_parsing = True
        try:
            while not self._pauses:
                frame = receiver.next_frame()
                if frame is None:
                    has_stopped = False
                    break
                if frame_order and len(frame) > 1 and not self._admit(frame_order[frame[1]]):
                    self._pauses |= _ORDER
                    receiver.put_back(frame)
                    break
                frames_received.value += 1
                reply = Reply(self)
                replies.append(reply)
                handler.frame_received(self, frame, reply)
                if len(replies) >= self._frames_max:
                    self._check_in_flight()
        except FrameSizeError as error:
            self._reject_frame(error)
        except Exception:
            _logger.exception(_HANDLER_FAILED, self.id, self.peer)
            self._fail()
        self._end_read()
        self._is_parsing = False
        self._flush()
        if has_stopped:
            self._receiver.detach()
            self._stop_reading()
        if owner.is_reading_paused:
            self._pause_server_wide()
        return not has_stopped

    def _admit(self, order: FrameOrder) -> bool:
        """Count the next frame as in flight, or return False if it must wait for earlier responses."""
        if self._replies and self._kinds_in_flight & ~order.overlaps:
            self._collect()
            if self._replies:
                return False
        if self._replies:
            self._kinds_in_flight |= order.kind
        else:
            self._kinds_in_flight = order.kind
        return True

    def _end_read(self) -> None:
        try:
            self._owner.handler.frames_handled(self)
        except Exception:
            _logger.exception(_HANDLER_FAILED, self.id, self.peer)
            self._fail()

    def _check_in_flight(self) -> None:
        self._collect()
        if len(self._replies) >= self._frames_max:
            self._pauses |= _IN_FLIGHT

    def _write_backlog(self) -> None:
        """Write the responses that are next in order, and pause reading if too many bytes remain queued."""
        if not self._pauses & _CLOSING:
            self._collect()
            self._write()
            if self._unsent_bytes > self._owner.limits.pending_bytes_max:
                self._pause(_WAITING_BYTES)

    def _reject_frame(self, error: FrameSizeError) -> None:
        level = logging.DEBUG if error.foreign_protocol or self._login_deadline_ms is not None else logging.WARNING
        _logger.log(level, "connection %d from %s closed: %s", self.id, self.peer, error)
        self.close("frame-size")

    def _evict(self) -> None:
        _logger.warning("connection %d from %s closed: incomplete frames use too much memory", self.id, self.peer)
        self.close("frame-memory")

    def _fail(self) -> None:
        self._owner.metrics.handler_errors.inc()
        self.close("handler-error")

    def _collect(self) -> None:
        """Move the finished responses at the front of the queue to the outgoing list."""
        outgoing = self._outgoing
        finished_count = response_count = byte_count = 0
        for reply in self._replies:
            if reply.parts is None:
                break
            finished_count += 1
            if reply.size != SKIPPED:
                outgoing.append(pack_size(reply.size))
                outgoing.extend(reply.parts)
                reply.parts = ()  # a handler may keep the reply, as a share session keeps its first request
                byte_count += reply.size
                response_count += 1
        if finished_count == len(self._replies):
            self._replies.clear()
        elif finished_count:
            del self._replies[:finished_count]
        if response_count:
            self._outgoing_bytes += byte_count + response_count * SIZE_BYTES
            self._owner.metrics.responses_sent.value += response_count

    def _write(self) -> None:
        transport, parts, byte_count = self._transport, self._outgoing, self._outgoing_bytes
        if not parts or transport is None:
            return
        self._outgoing = []
        self._outgoing_bytes = 0
        self._unsent_bytes -= byte_count
        if transport.is_closing():
            return
        self._written_bytes += byte_count
        if byte_count >= _LARGE_WRITE_BYTES:
            self._large_writes.append((self._written_bytes - byte_count, self._written_bytes))
            self._schedule()  # it counts until that turn, because uvloop frees even a sent write only then
        write_parts(transport, parts, byte_count=byte_count, is_vectored=self._owner.is_vectored)
        self._owner.metrics.bytes_sent.value += byte_count
        if not self.is_noted_unwritten:
            self._owner.note_unwritten(self)

    def _forget_sent_writes(self) -> None:
        if self._large_writes and self._transport is not None:
            sent_bytes = self._written_bytes - self._transport.get_write_buffer_size()
            while self._large_writes and self._large_writes[0][1] <= sent_bytes:
                del self._large_writes[0]

    def _flush(self) -> None:
        """Write the responses that are ready, then clear the pause reasons that no longer apply."""
        self._collect()
        self._write()
        pauses = self._pauses
        if not pauses or pauses & _CLOSING:
            return
        if pauses & _DRAINING:
            if not self._replies:
                self._half_close()
            return
        if not self._replies:
            self._unpause(_ORDER)
        limits = self._owner.limits
        if pauses & _IN_FLIGHT and len(self._replies) <= self._frames_max // 2:
            self._unpause(_IN_FLIGHT)
        if pauses & _WAITING_BYTES and self._unsent_bytes <= limits.pending_bytes_max // 2:
            self._unpause(_WAITING_BYTES)

    def _pause(self, reason: int) -> None:
        self._pauses |= reason
        if not self._is_parsing:
            self._stop_reading()

    def _pause_server_wide(self) -> None:
        if not self._pauses & (_SERVER_WIDE | _CLOSING):
            self._owner.note_paused(self)
            self._pause(_SERVER_WIDE)

    def _unpause(self, reason: int) -> None:
        if self._pauses & reason:
            self._pauses &= ~reason
            if not self._pauses:
                self._schedule()

    def _stop_reading(self) -> None:
        if self._is_reading and self._transport is not None and not self._transport.is_closing():
            self._is_reading = False
            self._owner.metrics.reading_paused.inc()
            self._transport.pause_reading()

    def _resume_reading(self) -> None:
        if not self._is_reading and self._transport is not None and not self._transport.is_closing():
            self._is_reading = True
            self._transport.resume_reading()

    def _schedule(self) -> None:
        if not self._has_turn:
            self._has_turn = True
            self._owner.schedule(self)

    def _half_close(self) -> None:
        """Half-close the socket and discard input until the peer closes its side.

        Closing with unread input would reset the connection, and a reset destroys responses that the peer has not read.
        """
        self._end("shutdown")
        self._owner.note_closing(self)
        if self._transport is None or self._transport.is_closing():
            return
        try:
            self._transport.write_eof()
        except OSError:  # the peer has reset the connection, and the loop has not reported it yet
            self._transport.abort()
        else:
            self._resume_reading()

    def _end(self, reason: str) -> None:
        self._reason = reason
        self.is_closing = True
        self._pauses |= _CLOSING
        self._replies.clear()
        self._receiver.clear()
