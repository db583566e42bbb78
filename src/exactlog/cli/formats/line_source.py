"""Reads lines from a file or a pipe without blocking the event loop, so that Ctrl-C keeps working."""

import asyncio
import io
import os
import stat
from collections.abc import AsyncIterator
from typing import BinaryIO, Final

from exactlog.cli.errors import InvalidUsageError

CHUNK_BYTES: Final = 256 * 1024
# A larger record cannot be sent. The limit also bounds memory use on input without newlines.
LINE_BYTES_MAX: Final = 64 * 1024 * 1024


async def read_line_chunks(stream: BinaryIO) -> AsyncIterator[list[bytes]]:
    """Yield lists of lines, without their newlines, as they arrive.

    Raises:
        InvalidUsageError: a line is longer than LINE_BYTES_MAX.
    """
    rest = b""
    while chunk := await _read(stream):
        *lines, rest = (rest + chunk).split(b"\n")
        if len(rest) > LINE_BYTES_MAX:
            raise InvalidUsageError(f"the input has a line of more than {LINE_BYTES_MAX} bytes")
        if lines:
            yield lines
    if rest:
        yield [rest]


async def _read(stream: BinaryIO) -> bytes:
    """Wait for the next chunk. Return empty bytes at the end of the input."""
    try:
        descriptor = stream.fileno()
    except io.UnsupportedOperation:  # an in-memory stream
        return stream.read(CHUNK_BYTES)
    await _wait_readable(descriptor)
    return os.read(descriptor, CHUNK_BYTES)


async def _wait_readable(descriptor: int) -> None:
    if stat.S_ISREG(os.fstat(descriptor).st_mode):
        return  # always readable; epoll rejects a regular file, and kqueue never reports its end
    loop = asyncio.get_running_loop()
    is_readable = asyncio.Event()
    try:
        loop.add_reader(descriptor, is_readable.set)
    except (OSError, NotImplementedError):  # a device that cannot be polled, such as /dev/null: read it directly
        return
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(descriptor)
