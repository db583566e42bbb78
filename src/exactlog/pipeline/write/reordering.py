"""Puts the packed rows that a writer gets from the shuffle back into the DataFrame's order.

Spark's sort could do that, but it needs several megabytes of heap for each file that it spills, and does not count
them. About 200 spills exhaust a default executor, so the heap would limit the size of a write. Packed rows are few and
large, so the writer instead stores them in one file, and sorts only their positions.
"""

import os
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager
from tempfile import TemporaryFile, gettempdir
from typing import IO, Final, NamedTuple

import pyarrow as pa

from exactlog.pipeline.locations import StorageError

HELD_BYTES_MAX: Final = 64 * 1024 * 1024
"""The limit on a writer's packed rows in memory. The others wait in the file."""

_CODEC: Final = "lz4"  # As in Spark's shuffle, so the file needs about as much disk space as the writer's part of that.


class _Spilled(NamedTuple):
    start: int
    stored_bytes: int
    size_bytes: int


def in_order(pieces: Iterable[tuple[int, bytes]]) -> Iterator[bytes]:
    """Read all pieces, each with its unique position, and then yield them by position. Raises `StorageError`."""
    by_position: dict[int, bytes | _Spilled] = {}
    seen_bytes = 0
    with _SpillFile() as spill:
        for position, piece in pieces:
            assert position not in by_position, "a writer reads each row of the shuffle once"
            seen_bytes += len(piece)
            by_position[position] = piece if seen_bytes <= HELD_BYTES_MAX else spill.write(piece)
        for position in sorted(by_position):
            held = by_position.pop(position)
            yield held if isinstance(held, bytes) else spill.read(held)


class _SpillFile(ExitStack):
    """A file that the first write creates. It has no name, so a killed worker leaves nothing on the disk."""

    def __init__(self) -> None:
        super().__init__()
        self._file: IO[bytes] | None = None

    def write(self, piece: bytes) -> _Spilled:
        stored = pa.compress(piece, _CODEC)
        with _explaining_failures():
            if self._file is None:
                self._file = self.enter_context(TemporaryFile(dir=_folder(), buffering=0))  # noqa: SIM115
            start = self._file.tell()
            rest = memoryview(stored)
            while rest:  # A disk that is filling up takes only a part, and fails the next write.
                rest = rest[self._file.write(rest) :]
        return _Spilled(start, len(stored), len(piece))

    def read(self, spilled: _Spilled) -> bytes:
        assert self._file is not None, "the piece was written to it"
        with _explaining_failures():
            stored = os.pread(self._file.fileno(), spilled.stored_bytes, spilled.start)
        piece: bytes = pa.decompress(stored, spilled.size_bytes, _CODEC, asbytes=True)
        return piece


def _folder() -> str:
    """Choose one of the executor's local directories, so that its workers spread over the disks."""
    folders = [each for each in os.environ.get("SPARK_LOCAL_DIRS", "").split(",") if os.access(each, os.W_OK)]
    return folders[os.getpid() % len(folders)] if folders else gettempdir()


@contextmanager
def _explaining_failures() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise StorageError(
            f"a task of the write could not keep its rows in {_folder()}: {error}; the batch was not committed",
            hint="Free some space there, or set spark.local.dir to a larger disk. Then run the batch again.",
        ) from error
