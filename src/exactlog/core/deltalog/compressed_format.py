"""The compressed form of a large pack or checkpoint, in tables of format version 2.

The file keeps its name. It is a series of gzip members ("blocks"), each with whole lines, so `zcat -f` reads both
forms. A reader holds one block at a time, and a corrupt block loses only its own lines.

See docs/formats/compressed_format.md.
"""

import struct
import zlib
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from typing import Final

ReadAt = Callable[[int, int], bytes]
"""Reads from a file, given `(size, position)`. It returns fewer bytes only at the end of the file."""

COMPRESSED_FROM_FORMAT: Final = 2
"""The first table format version that may have compressed files."""

BLOCK_BYTES: Final = 64 * 1024
"""A block ends with the line that reaches this size. A smaller file is not compressed."""

_HEADER: Final = bytes.fromhex("1f8b 08 00 00000000 00 ff")  # deflate, with no flags, time or operating system
_TRAILER: Final = struct.Struct("<II")
_RAW_DEFLATE: Final = -zlib.MAX_WBITS
_GZIP: Final = 16 + zlib.MAX_WBITS
_CORRUPT_LINE: Final = b"a corrupt compressed block\n"
"""Replaces the lines of a corrupt block, so that they are reported like any other corrupt line."""


def compress_lines(lines: Iterable[bytes], *, is_large: bool = False) -> Iterator[bytes]:
    """Yield the parts of a file with these lines: blocks, or the plain lines if they are few and not `is_large`."""
    buffered = bytearray()
    for line in lines:
        buffered += line
        if len(buffered) >= BLOCK_BYTES:
            yield _compress(bytes(buffered))
            buffered, is_large = bytearray(), True
    if buffered:
        yield _compress(bytes(buffered)) if is_large else bytes(buffered)


def decompress_document(stored: bytes) -> bytes:
    """Return the plain content of a file that has one line, in either form."""
    if not stored.startswith(_HEADER):
        return stored
    content, end = read_block(lambda size, position: stored[position : position + size], 0)
    return content if end == len(stored) else _CORRUPT_LINE


def plain_reader(read_at: ReadAt) -> ReadAt:
    """Return a function that reads the plain content of a file in either form."""
    return _BlockReader(read_at).read_at if is_compressed(read_at) else read_at


def is_compressed(read_at: ReadAt) -> bool:
    """Return whether a file consists of blocks."""
    # JSON never contains the header. Search for it, because the first one may be corrupt.
    return _HEADER in read_at(BLOCK_BYTES, 0)


class _BlockReader:
    """Reads the plain content of a compressed file. It finds the blocks as the reads reach them."""

    def __init__(self, read_at: ReadAt) -> None:
        self._read_at = read_at
        self._stored_starts = [0]
        self._plain_starts = [0]
        self._cached = -1, b""

    def read_at(self, size: int, position: int) -> bytes:
        parts = []
        number = bisect_right(self._plain_starts, position) - 1
        while size > 0 and (content := self._block(number)):
            start = position - self._plain_starts[number]
            parts.append(content[start : start + size])
            size, position, number = size - len(parts[-1]), position + len(parts[-1]), number + 1
        return b"".join(parts)

    def _block(self, number: int) -> bytes:
        if self._cached[0] != number:
            content, end = read_block(self._read_at, self._stored_starts[number])
            if content and number == len(self._stored_starts) - 1:
                self._stored_starts.append(end)
                self._plain_starts.append(self._plain_starts[-1] + len(content))
            self._cached = number, content
        return self._cached[1]


def _compress(content: bytes) -> bytes:
    trailer = _TRAILER.pack(zlib.crc32(content), len(content) % 2**32)
    return _HEADER + zlib.compress(content, wbits=_RAW_DEFLATE) + trailer


def read_block(read_at: ReadAt, start: int) -> tuple[bytes, int]:
    """Return the content of the block at `start` and the position of the next one. The content is empty at the end."""
    header = read_at(len(_HEADER), start)
    if not header:
        return b"", start
    decompressor, parts, position = zlib.decompressobj(_GZIP), [], start
    while header == _HEADER and (chunk := read_at(BLOCK_BYTES, position)):
        try:
            parts.append(decompressor.decompress(chunk))
        except zlib.error:
            break
        position += len(chunk)
        if decompressor.eof:
            return b"".join(parts) or _CORRUPT_LINE, position - len(decompressor.unused_data)
    return _CORRUPT_LINE, find_header(read_at, start + 1)


def find_header(read_at: ReadAt, position: int) -> int:
    """Return the position of the next block header, or the size of the file."""
    while True:
        chunk = read_at(BLOCK_BYTES + len(_HEADER), position)
        found = chunk.find(_HEADER)
        if found >= 0:
            return position + found
        if len(chunk) <= BLOCK_BYTES:
            return position + len(chunk)
        position += BLOCK_BYTES
