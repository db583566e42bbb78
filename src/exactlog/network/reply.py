"""The slot for one frame's response."""

import struct
from collections.abc import Sequence
from typing import Final, Protocol

from msgspec import Struct

from exactlog.core.model.errors import InvariantError
from exactlog.network.outgoing import Part

_SIZE: Final = struct.Struct(">i")  # the size prefix of every frame and response
SIZE_BYTES: Final = _SIZE.size
pack_size: Final = _SIZE.pack
SKIPPED: Final = -SIZE_BYTES  # the size of a skipped response: with the prefix it adds up to 0 bytes

_RESPONSE_BYTES_MAX: Final = 2**31 - 1  # the size prefix is a signed 32-bit integer


class ResponseQueue(Protocol):
    """The part of a connection that a `Reply` uses."""

    @property
    def peer(self) -> object: ...

    def response_ready(self, size: int) -> None:
        """Record that a frame has its response. `size` includes the size prefix."""


class Reply(Struct, eq=False):
    """The slot for one frame's response. The handler must call `send` or `skip` exactly once, now or later.

    Attributes:
        parts: the response, or None until there is one.
        size: the total size of the parts, or `SKIPPED`.
    """

    _queue: ResponseQueue
    parts: Sequence[Part] | None = None
    size: int = SKIPPED

    def send(self, parts: Sequence[Part]) -> None:
        """Respond with these bytes. The size prefix is added automatically.

        Views must have byte format, and no part may be modified afterwards. Nothing is sent if the connection is
        closing.

        Raises:
            InvariantError: the frame already has a response, or the response is 2 GiB or larger.
        """
        size = 0
        for part in parts:  # for so few parts, a loop is faster than sum(map(len, parts))
            size += len(part)
        if size > _RESPONSE_BYTES_MAX:
            raise InvariantError(
                f"a response of {size} bytes to {self._queue.peer} does not fit the 31-bit size prefix"
            )
        if self.parts is not None:
            raise self._duplicate_response()
        self.parts = parts
        self.size = size
        self._queue.response_ready(size + SIZE_BYTES)

    def skip(self) -> None:
        """Send no response (Produce with acks=0), so that later responses can proceed.

        Raises:
            InvariantError: the frame already has a response.
        """
        if self.parts is not None:
            raise self._duplicate_response()
        self.parts = ()
        self._queue.response_ready(0)

    def _duplicate_response(self) -> InvariantError:
        return InvariantError(f"a frame from {self._queue.peer} got two responses")
