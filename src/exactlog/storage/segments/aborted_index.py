"""The index of one segment's aborted transactions. Older rows are in its `.txnindex` file, newer ones in memory.

Rows are written to the file at each checkpoint and when the segment is sealed. Written rows are dropped from memory at
the following checkpoint, so memory use does not grow with the log.

A reader cannot detect a missing or wrong row from the nearby batches. The checkpoint therefore records the row count
and CRC-32C, and the rows are synced before the checkpoint is written.
"""

from collections.abc import Callable, Iterable
from copy import copy
from typing import Final

import crc32c

from exactlog.core.deltalog.log_path import SegmentFileKind, parse_segment_file_name, print_segment_file_name
from exactlog.core.log.aborted_index_format import (
    ABORTED_INDEX_ROW_SIZE,
    AbortedInRange,
    AbortedTransaction,
    decode_aborted_transaction,
    encode_aborted_transaction,
    find_aborted_in_range,
)
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import Offset
from exactlog.storage.fs.cached_reads import read_range
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.segments.segment_index import NewRows, TakenRows

_ROWS_PER_READ: Final = 128  # one disk page


class AbortedIndex:
    """Finds the aborted transactions whose markers are in one segment.

    Attributes:
        crc: the CRC-32C of all rows.
    """

    __slots__ = ("_file_crc", "_file_end", "_file_rows", "_files", "_memory", "_path", "_taken", "_taken_bytes", "crc")

    def __init__(self, files: OpenFiles, directory: str, segment_name: str) -> None:
        parsed = parse_segment_file_name(segment_name)
        if parsed is None:
            raise InvariantError(f"{segment_name!r} is not the name of a segment")
        name = print_segment_file_name(parsed.base, generation=parsed.generation, kind=SegmentFileKind.ABORTED_INDEX)
        self._files = files
        self._path = f"{directory}/{name}"
        self._memory = bytearray()
        self.attach(rows=0, crc=0)

    def attach(self, *, rows: int, crc: int) -> None:
        """Reset the index to the first `rows` rows of the file, which have this CRC-32C."""
        self._file_rows, self._file_crc, self.crc = rows, crc, crc
        self._memory.clear()
        self._taken_bytes = 0  # the prefix of `_memory` that was handed out for writing
        self._file_end: Offset | None = None  # the offset of the last marker in the file, if known
        self._taken = TakenRows()  # a new object, so that writes still in flight are ignored

    def snapshot(self) -> AbortedIndex:
        """Return a copy that another thread can search. The rows in the file never change."""
        frozen = copy(self)
        frozen._memory = self._memory.copy()  # noqa: SLF001  the same class
        return frozen

    def __len__(self) -> int:
        return self._file_rows + len(self._memory) // ABORTED_INDEX_ROW_SIZE

    def append(self, aborted: AbortedTransaction) -> None:
        """Add the transaction of an abort marker that was committed at the end of the segment."""
        row = encode_aborted_transaction(aborted)
        self._memory += row
        self.crc = crc32c.crc32c(row, self.crc)

    def replace(self, transactions: Iterable[AbortedTransaction]) -> None:
        """Replace all rows in memory, ignoring the file."""
        self.attach(rows=0, crc=0)
        for aborted in transactions:
            self.append(aborted)

    def find(self, start_offset: Offset, end_offset: Offset) -> AbortedInRange:
        """Return the aborted transactions that overlap an offset range. See `find_aborted_in_range`.

        Raises:
            DamageError, OSError: the file is corrupt or cannot be read.
        """
        # A read at the end of the log needs no row from the file, so skip the file.
        first_row = self._file_rows if self._file_end is not None and self._file_end < start_offset else 0
        window = _RowWindow(self._read_rows)
        return find_aborted_in_range(
            lambda row: window.read_row(first_row + row),
            row_count=len(self) - first_row,
            start_offset=start_offset,
            end_offset=end_offset,
        )

    def is_good(self) -> bool:
        """Read the file's rows and return whether they match the expected count and CRC."""
        if not self._file_rows:
            return True
        size = self._file_rows * ABORTED_INDEX_ROW_SIZE
        try:
            content = self._files.get(self._path).read_at(size, 0)
        except OSError as error:
            raise_if_interrupt(error)
            return False
        return len(content) == size and crc32c.crc32c(content) == self._file_crc

    @property
    def has_new_rows(self) -> bool:
        """Whether some rows have not been written to the file yet."""
        return len(self._memory) > self._taken_bytes or bool(self._taken)

    def take_new_rows(self, *, is_last: bool = False) -> list[NewRows]:
        """Return the unwritten rows for the caller to write. `is_last` adds the trailer of a sealed segment.

        An index without rows returns nothing and has no file. Rows from earlier calls that have been written are
        dropped from memory.
        """
        if not len(self):
            return []
        self._drop_written()
        first_row = self._file_rows + self._taken_bytes // ABORTED_INDEX_ROW_SIZE
        content = bytes(memoryview(self._memory)[self._taken_bytes :])
        self._taken_bytes = len(self._memory)
        rows = NewRows(self._path, ABORTED_INDEX_ROW_SIZE, first_row, content, is_last, is_synced=True)
        return self._taken.hand_out(rows)

    def _drop_written(self) -> None:
        """Drop from memory the rows that have been written to the file."""
        written = b"".join(rows.content for rows in self._taken.pop_written())
        if written:
            del self._memory[: len(written)]
            self._taken_bytes -= len(written)
            self._file_rows += len(written) // ABORTED_INDEX_ROW_SIZE
            self._file_crc = crc32c.crc32c(written, self._file_crc)
            self._file_end = decode_aborted_transaction(written[-ABORTED_INDEX_ROW_SIZE:]).last_offset

    def drop_memory(self) -> None:
        """Drop all rows from memory. The segment must be sealed and its file complete."""
        self.attach(rows=len(self), crc=self.crc)

    def rewrite_file(self, filesystem: Filesystem, *, is_sealed: bool) -> None:
        """Overwrite the file with the rows that `replace` set.

        Raises:
            SyncFailedError, OSError: the rows could not be written.
        """
        for rows in self.take_new_rows(is_last=is_sealed):
            rows.write(filesystem)
        if not len(self) and filesystem.exists(self._path):
            self._files.forget(self._path)
            filesystem.remove(self._path)
        if is_sealed:
            self.drop_memory()

    def cut_file(self, filesystem: Filesystem) -> None:
        """Truncate an active segment's file to the known rows. Markers of later rows are not in the log.

        Raises:
            OSError: the file could not be truncated.
        """
        size = self._file_rows * ABORTED_INDEX_ROW_SIZE + self._taken_bytes
        if filesystem.exists(self._path) and filesystem.file_size(self._path) > size:
            filesystem.open(self._path).truncate(size)

    def _read_rows(self, row: int) -> bytes:
        """Return the bytes of a row and of up to a page of following rows."""
        if row < self._file_rows:
            size = min(_ROWS_PER_READ, self._file_rows - row) * ABORTED_INDEX_ROW_SIZE
            return read_range(self._files.get(self._path), self._path, size, row * ABORTED_INDEX_ROW_SIZE)
        position = (row - self._file_rows) * ABORTED_INDEX_ROW_SIZE
        return bytes(self._memory[position : position + _ROWS_PER_READ * ABORTED_INDEX_ROW_SIZE])


class _RowWindow:
    """Buffers row reads, because a long transaction can make a lookup scan many rows."""

    def __init__(self, read_rows: Callable[[int], bytes]) -> None:
        self._read_rows = read_rows
        self._first_row = 0
        self._rows = b""

    def read_row(self, row: int) -> bytes:
        position = (row - self._first_row) * ABORTED_INDEX_ROW_SIZE
        if not 0 <= position < len(self._rows):
            self._first_row, self._rows, position = row, self._read_rows(row), 0
        return self._rows[position : position + ABORTED_INDEX_ROW_SIZE]
