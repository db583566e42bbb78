"""Reads a file or a pipe as numbered items. It never blocks the event loop, so Ctrl-C keeps working."""

import asyncio
import io
import os
import stat
from collections.abc import AsyncIterator, Callable, Iterator
from typing import BinaryIO, Final, Literal

import msgspec

from exactlog.core.text.csv_layout import CsvOptions
from exactlog.core.text.csv_rows import CsvReader
from exactlog.core.text.decoding import InputError, LineSplitter, TextDecoder
from exactlog.core.text.json_values import Arrays, JsonSplitter

CHUNK_BYTES: Final = 256 * 1024

InputFormat = Literal["lines", "jsonl", "json", "csv", "raw"]
Item = tuple[int, bytes]
"""A line number, and the line or the compact JSON value that starts there. A CSV row is a JSON object."""


class InputOptions(CsvOptions, frozen=True):
    """How to read the input. None selects detection."""

    format: InputFormat = "lines"
    encoding: str | None = None


class InputReader:
    """Splits one input into items.

    Attributes:
        bytes_read: the number of bytes taken from the stream so far.
    """

    def __init__(
        self,
        stream: BinaryIO,
        options: InputOptions,
        *,
        say: Callable[[str], None] = lambda _: None,
        arrays: Arrays | None = None,
    ) -> None:
        self.bytes_read = 0
        self._stream = stream
        self._options = options
        self._decoder = TextDecoder(options.encoding)
        self._lines = LineSplitter()
        self._json = JsonSplitter(
            arrays or (Arrays.ALL if options.format == "json" else Arrays.DOCUMENT),
            hint="If the input is not JSON, choose another --format.",
        )
        self._csv = CsvReader(options, name=str(getattr(stream, "name", "")), note=say)

    def size(self) -> int | None:
        """Return the size of a regular file, or None for any other input."""
        try:
            status = os.fstat(self._stream.fileno())
        except io.UnsupportedOperation:
            return None
        return status.st_size if stat.S_ISREG(status.st_mode) else None

    async def chunks(self) -> AsyncIterator[list[Item]]:
        """Yield the complete items as soon as they arrive. Raises `InputError`."""
        is_last = False
        while not is_last:
            chunk = await _read(self._stream)
            is_last = not chunk
            if items := self._split(chunk, is_last=is_last):
                yield items

    def file_chunks(self) -> Iterator[list[Item]]:
        """Do as `chunks` for a regular file, without an event loop."""
        is_last = False
        while not is_last:
            chunk = self._stream.read(CHUNK_BYTES)
            is_last = not chunk
            if items := self._split(chunk, is_last=is_last):
                yield items

    async def read_all(self) -> list[Item]:
        """Return all items. Raises `InputError`."""
        return [item async for items in self.chunks() for item in items]

    def _split(self, chunk: bytes, *, is_last: bool) -> list[Item]:
        self.bytes_read += len(chunk)
        if self._options.format == "raw":
            return self._lines.feed(chunk, is_last=is_last)
        try:
            text = self._decoder.feed(chunk, is_last=is_last)
        except InputError as error:
            if self._options.format == "lines":
                error.hint += " To write the bytes unchanged, use produce --format raw."
            raise
        if self._options.format == "lines":
            return self._lines.feed(text.encode(), is_last=is_last)
        if self._options.format != "csv":
            return self._json.feed(text, is_last=is_last)
        return [(line, msgspec.json.encode(row)) for line, row in self._csv.feed(text, is_last=is_last)]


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
    except OSError, NotImplementedError:  # a device that cannot be polled, such as /dev/null: read it directly
        return
    try:
        await is_readable.wait()
    finally:
        loop.remove_reader(descriptor)
