"""Splits received bytes into frames: a 4-byte big-endian size followed by that many bytes.

All connections of a server receive into one shared buffer. That is safe because each read is handled before the next
one starts. A complete frame in that buffer is copied to its own `bytearray`. For an incomplete frame, the first part is
copied to a new buffer and the rest is received directly into it. The handler owns each frame that it gets.
"""

import struct
from collections.abc import Callable
from typing import Final

from exactlog.core.model.errors import DecodeError

_SIZE: Final = struct.Struct(">i")
_SIZE_BYTES: Final = _SIZE.size
_unpack_size: Final = _SIZE.unpack_from
_EMPTY: Final = bytearray()

# The declared size is untrusted, so a frame's buffer grows in proportion to the bytes that have really arrived.
_GROWTH_FACTOR: Final = 4
_FIRST_CAPACITY_BYTES: Final = 16 * 1024

_TLS_HANDSHAKE: Final = b"\x16\x03"  # record type 22, major version 3 (RFC 8446 §5.1)
_FIRST_WORDS: Final = {
    b"GET ": "an HTTP request",
    b"POST": "an HTTP request",
    b"PUT ": "an HTTP request",
    b"HEAD": "an HTTP request",
    b"DELE": "an HTTP request",
    b"PATC": "an HTTP request",
    b"OPTI": "an HTTP request",
    b"CONN": "an HTTP request",
    b"PRI ": "an HTTP/2 preface",
    b"SSH-": "an SSH greeting",
    b"PROX": "a PROXY protocol header",
}


class FrameSizeError(DecodeError):
    """A frame's declared size is out of range.

    Attributes:
        foreign_protocol: the protocol that the bytes belong to ("a TLS hello"), or None if it is not recognized.
    """

    def __init__(self, size: int, frame_bytes_max: int, first_bytes: bytes) -> None:
        self.foreign_protocol = name_foreign_protocol(first_bytes)
        super().__init__(
            f"{self.foreign_protocol} where a frame should start"
            if self.foreign_protocol
            else f"a frame of {size} bytes is outside the allowed range of 1 to {frame_bytes_max}"
        )


def name_foreign_protocol(first_bytes: bytes) -> str | None:
    """Name the protocol that starts with these four bytes, or return None if it is not recognized.

    Read as a frame size, each known prefix exceeds 369 MB, so any lower frame limit rejects them all.
    """
    if first_bytes[:2] == _TLS_HANDSHAKE:
        return "a TLS hello"
    return _FIRST_WORDS.get(first_bytes[:4])


class PartialFrames:
    """Limits the memory of the incomplete frames of all connections.

    Above the limit, the frame with the largest buffer is evicted, and of equal ones the newest. No connection ever
    waits for memory, so stalled senders cannot block others, and the oldest of several large frames can finish.
    """

    def __init__(self, bytes_max: int) -> None:
        self.byte_count = 0
        self._bytes_max = bytes_max
        self._sizes: dict[Callable[[], None], int] = {}  # oldest frame first

    def set_size(self, evict: Callable[[], None], size: int) -> None:
        """Record the size of a frame's buffer. `evict` identifies the frame, and must discard it when called."""
        self.byte_count += size - self._sizes.get(evict, 0)
        self._sizes[evict] = size
        while self.byte_count > self._bytes_max:
            largest = max(reversed(self._sizes), key=self._sizes.__getitem__)
            self.remove(largest)
            largest()

    def remove(self, evict: Callable[[], None]) -> None:
        self.byte_count -= self._sizes.pop(evict, 0)


class FrameReceiver:
    """The receiving half of a connection. Call `get_buffer`, `advance`, then `next_frame` until it returns None.

    A caller that stops earlier must call `detach`, because another connection will overwrite the shared buffer.

    Args:
        partial_frames: counts the incomplete frame's buffer.
        evict: closes the connection and calls `clear`, if `partial_frames` needs the memory.
    """

    __slots__ = (
        "_end",
        "_evict",
        "_filled",
        "_frame",
        "_frame_size",
        "_partial_frames",
        "_position",
        "_returned",
        "_shared",
        "_source",
        "frame_bytes_max",
    )

    def __init__(
        self, shared: memoryview, partial_frames: PartialFrames, evict: Callable[[], None], *, frame_bytes_max: int
    ) -> None:
        self._partial_frames = partial_frames
        self._evict = evict
        self._shared = shared
        self.frame_bytes_max = frame_bytes_max
        self._frame: bytearray | None = None  # the incomplete frame, which may not have its full size yet
        self._returned: bytearray | None = None  # see `put_back`
        self._frame_size = 0
        self._filled = 0
        self._source = _EMPTY  # source[position:end] is received but not yet split into frames
        self._position = 0
        self._end = 0

    def get_buffer(self) -> memoryview:
        """Return the buffer for the next read. It is valid until `advance`."""
        frame = self._frame
        if frame is None:
            uncut = self._end - self._position  # an incomplete size prefix: fewer than 4 bytes
            if not uncut:
                return self._shared
            self._shared[:uncut] = self._source[self._position : self._end]
            return self._shared[uncut:]
        if self._filled == len(frame):
            # Allocate a new buffer. The old one cannot be resized while the event loop may hold a view of it.
            grown = bytearray(min(self._frame_size, self._filled * _GROWTH_FACTOR))
            grown[: self._filled] = frame
            self._frame = frame = grown
        return memoryview(frame)[self._filled :]

    def advance(self, byte_count: int) -> None:
        """Record that `byte_count` bytes were received into the buffer."""
        if self._frame is not None:
            self._filled += byte_count
            return
        self._end += byte_count - self._position
        self._position = 0
        self._source = self._shared.obj  # type: ignore[assignment]  # the bytearray under the view

    def next_frame(self) -> bytearray | None:
        """Return the next complete frame without its size prefix, or None if there is none.

        Raises:
            FrameSizeError: the size is below 1 or above the limit. The rest of the stream cannot be parsed.
        """
        returned = self._returned
        if returned is not None:
            self._returned = None
            self._partial_frames.remove(self._evict)
            return returned
        start = self._position + _SIZE_BYTES
        if start > self._end:
            return self._end_frame()
        size: int = _unpack_size(self._source, self._position)[0]
        if size > self.frame_bytes_max or size < 1:
            raise FrameSizeError(size, self.frame_bytes_max, bytes(self._source[self._position : start]))
        stop = start + size
        if stop > self._end:
            self._begin_frame(size, start)
            return None
        self._position = stop
        return self._source[start:stop]

    def put_back(self, frame: bytearray) -> None:
        """Make `next_frame` return its last frame again. Until then, that frame's memory counts as incomplete."""
        self._returned = frame
        self._partial_frames.set_size(self._evict, len(frame))

    def detach(self) -> None:
        """Copy the unparsed bytes out of the shared buffer."""
        self._source = self._source[self._position : self._end]
        self._position, self._end = 0, len(self._source)

    def clear(self) -> None:
        """Discard all received bytes, because the connection is closing."""
        self._partial_frames.remove(self._evict)
        self._evict = _already_closed  # the callback and its connection would stay in a reference cycle
        self._frame = None
        self._returned = None
        self._source = _EMPTY
        self._position = self._end = 0

    def _end_frame(self) -> bytearray | None:
        """Return the incomplete frame if it is now complete. At most a partial size prefix remains unparsed."""
        if self._position < self._end:
            self.detach()
        frame = self._frame
        if frame is None:
            return None
        if self._filled < self._frame_size:
            # The buffer grows in `get_buffer`, but a connection cannot be closed safely from there.
            self._partial_frames.set_size(self._evict, len(frame))
            return None
        self._partial_frames.remove(self._evict)
        self._frame = None
        return frame

    def _begin_frame(self, size: int, start: int) -> None:
        self._filled = self._end - start
        self._frame_size = size
        self._frame = bytearray(min(size, max(_FIRST_CAPACITY_BYTES, self._filled * _GROWTH_FACTOR)))
        self._frame[: self._filled] = self._source[start : self._end]
        self._position = self._end
        self.detach()
        self._partial_frames.set_size(self._evict, len(self._frame))


def _already_closed() -> None:
    pass
