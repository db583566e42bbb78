"""Reads a commit journal file through a small window, to bound memory use."""

from collections.abc import Iterator

from exactlog.core.deltalog.commit_journal_format import FileHeader, FoundRound, scan_rounds
from exactlog.storage.fs.filesystem import File

WINDOW_BYTES = 1024 * 1024
"""The size of one read. A larger record is read whole."""


def read_rounds(file: File, size_bytes: int, header: FileHeader) -> Iterator[FoundRound]:
    """Yield the rounds in the first `size_bytes` of a file.

    Raises:
        DamageError: a corrupt record is followed by intact ones, which a crash cannot cause.
        OSError: the file could not be read.
    """
    return scan_rounds(_Window(file).read, size_bytes, header)


def count_torn_bytes(file: File, end: int, size_bytes: int) -> int:
    """Count the bytes of a torn write after the last complete round, ignoring preallocated zeros.

    Args:
        end: the position after the last complete round.
        size_bytes: the size of the file.

    Raises:
        OSError: the file could not be read.
    """
    torn = 0
    for position in range(end, size_bytes, WINDOW_BYTES):
        window = file.read_at(min(WINDOW_BYTES, size_bytes - position), position).rstrip(b"\0")
        if window:
            torn = position + len(window) - end
    return torn


class _Window:
    """Caches the most recently read part of a file."""

    def __init__(self, file: File) -> None:
        self._file = file
        self._start = 0
        self._view = memoryview(b"")

    def read(self, size: int, position: int) -> memoryview:
        start = position - self._start
        if start < 0 or start + size > len(self._view):
            self._view, self._start, start = memoryview(self._read(size, position)), position, 0
        return self._view[start : start + size]

    def _read(self, size: int, position: int) -> bytes:
        found = self._file.read_at(max(size, WINDOW_BYTES), position)
        # Pad with zeros if the file was truncated in the meantime.
        return found if len(found) >= size else found + bytes(size - len(found))
