"""Lets code on the event loop read segments without waiting for the disk.

A reader runs its lookup in a `CachedReads` block. A read whose bytes are not in the page cache then raises
`CacheMissError`. The reader has a thread load that range, and repeats the lookup. The thread only fills the page cache,
so it shares no state with the loop, and the result always comes from the log as it is at the last attempt.

Linux reports a miss through RWF_NOWAIT. macOS and some file systems cannot. There every large read counts as a miss,
and so does a small one after the earlier ones have taken long.
"""

import asyncio
import io
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from time import perf_counter
from typing import Final

from exactlog.storage.fs.filesystem import File

_BLOCK_BYTES: Final = 64 * 1024  # the unit of loading, so that neighbouring index rows and headers need only one load
_BLOCKS_PER_READ: Final = 16  # bounds the memory of a loading thread
_UNKNOWN_BLOCKS_MAX: Final = 2
_UNKNOWN_READS_S_MAX: Final = 0.002

_current: ContextVar[CachedReads | None] = ContextVar("cached_reads", default=None)


class CacheMissError(Exception):
    """A read would wait for the disk. It is not an `OSError`, because readers take those for a broken file."""

    def __init__(self, file: File, path: str, blocks: range) -> None:
        super().__init__(path)
        self.file = file
        self.path = path
        self.blocks = blocks


class CachedReads:
    """The attempts of one request. Use it as a context manager around each, and do not `await` inside the block."""

    def __init__(self) -> None:
        self._loaded: set[tuple[str, int]] = set()
        self._unknown_reads_s = 0.0

    def __enter__(self) -> None:
        _current.set(self)

    def __exit__(self, *_: object) -> None:
        _current.set(None)

    async def load(self, miss: CacheMissError) -> None:
        """Bring a range into the page cache. It cannot miss again, so the attempts end even if it is evicted."""
        await asyncio.to_thread(_load, miss.file, miss.blocks)
        self._loaded.update((miss.path, block) for block in miss.blocks)
        self._unknown_reads_s = 0.0

    def read(self, file: File, path: str, size: int, position: int) -> bytes:
        """Read a range, or raise `CacheMissError`."""
        blocks_max = 0
        try:
            content = read_if_cached(file, size, position)
            if content is not None:
                return content
        except io.UnsupportedOperation:
            if self._unknown_reads_s < _UNKNOWN_READS_S_MAX:
                blocks_max = _UNKNOWN_BLOCKS_MAX
        blocks = range(position // _BLOCK_BYTES, (position + size - 1) // _BLOCK_BYTES + 1)
        missing = [block for block in blocks if (path, block) not in self._loaded]
        if len(missing) > blocks_max:
            raise CacheMissError(file, path, range(missing[0], missing[-1] + 1))
        began = perf_counter()
        content = file.read_at(size, position)
        self._unknown_reads_s += perf_counter() - began
        return content


async def when_cached[T](lookup: Callable[[], T]) -> T:
    """Repeat a lookup until it needs no disk, and return its result. It must change nothing before its last read."""
    reads = CachedReads()
    while True:
        try:
            with reads:
                return lookup()
        except CacheMissError as miss:
            await reads.load(miss)


def read_range(file: File, path: str, size: int, position: int) -> bytes:
    """Read as `File.read_at` does. In a `CachedReads` block, raise `CacheMissError` instead of waiting for the disk."""
    reads = _current.get()
    if reads is None:
        return file.read_at(size, position)
    return reads.read(file, path, size, position)


def read_if_cached(file: File, size: int, position: int) -> bytes | None:
    """Read as `OsFile.read_cached` does. A file without that method has no disk to wait for."""
    read: Callable[[int, int], bytes | None] = getattr(file, "read_cached", file.read_at)
    return read(size, position)


@contextmanager
def waiting_for_disk() -> Iterator[None]:
    """Suspend a `CachedReads` block, for work that is too long to repeat after each miss."""
    token = _current.set(None)
    try:
        yield
    finally:
        _current.reset(token)


def _load(file: File, blocks: range) -> None:
    with suppress(OSError):  # the next attempt reads the range itself, and reports the error
        for first in blocks[::_BLOCKS_PER_READ]:
            count = min(_BLOCKS_PER_READ, blocks.stop - first)
            file.read_at(count * _BLOCK_BYTES, first * _BLOCK_BYTES)
