"""The offset index and the time index of one segment. Older rows are in files, newer ones in memory.

Rows are written to the files at each checkpoint and when the segment is sealed. They are not synced, because readers
check each row against the log. All rows added since the segment was opened also stay in memory until it is sealed.
"""

from bisect import bisect_right
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec import Struct

from exactlog.core.deltalog.log_path import SegmentFileKind, parse_segment_file_name, print_segment_file_name
from exactlog.core.log.index_format import (
    INDEX_ROW_SIZE,
    TIME_INDEX_ROW_SIZE,
    IndexRow,
    OffsetIndex,
    TimeIndex,
    TimeIndexRow,
    count_rows,
    encode_trailer,
    floor_index_row,
    floor_time_index_row,
)
from exactlog.core.model.errors import DamageError, InvariantError
from exactlog.storage.fs.atomic_write import sync_file, sync_names
from exactlog.storage.fs.cached_reads import read_range
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles

_NO_TIME: Final = -(2**63) - 1


class _LastRows(NamedTuple):
    """The position in the last offset row and the timestamp in the last time row."""

    position: int
    timestamp: int


class NewRows(Struct):
    """Rows to be written to one index file, possibly by another thread."""

    path: str
    row_size: int
    first_row: int
    content: bytes
    is_last: bool
    """Whether the segment is sealed, so that a trailer follows these rows."""
    is_synced: bool = False
    """Whether to sync the rows. That is necessary if readers cannot check them against the log."""
    is_written: bool = False

    def write(self, filesystem: Filesystem) -> None:
        """Write the rows at `first_row`, replacing the rest of the file. A second call does nothing.

        Raises:
            SyncFailedError: a sync failed.
            OSError: the rows could not be written.
        """
        if self.is_written:  # writing again would truncate later rows
            return
        file = filesystem.open(self.path, create=True)
        start = self.first_row * self.row_size
        file.truncate(start)
        content = self.content
        if self.is_last:
            content += encode_trailer(file.read_at(start, 0) + content, row_size=self.row_size)
        file.write_at((content,), start)
        if self.is_synced:
            sync_file(file)
            if not self.first_row:
                sync_names(filesystem, self.path.rpartition("/")[0])
        self.is_written = True


class TakenRows:
    """The rows of an index that were handed out for writing. It is truthy while some are unwritten.

    Unwritten rows are handed out again, ahead of newer ones. A writer can fail or be overtaken, and the resulting gap
    in the file would read as rows of zeros.
    """

    __slots__ = ("_is_sealed", "_rows")

    def __init__(self) -> None:
        self._rows: list[NewRows] = []
        self._is_sealed = False

    def __bool__(self) -> bool:
        return not all(rows.is_written for rows in self._rows)

    def pop_written(self) -> list[NewRows]:
        """Remove and return the leading entries that have been written."""
        written = list(takewhile(lambda rows: rows.is_written, self._rows))
        del self._rows[: len(written)]
        return written

    def hand_out(self, *newest: NewRows) -> list[NewRows]:
        """Add `newest`, unless a trailer was added before, and return all entries.

        The caller must write them in order and stop at the first failure.
        """
        if not self._is_sealed:
            self._rows += newest
            self._is_sealed = newest[-1].is_last
        return list(self._rows)


class SegmentIndex:
    """Looks up index rows by offset, timestamp or position.

    Rows from the files are not validated, so the caller must check them. Lookups raise `OSError` if a file cannot be
    read, and `DamageError` if a row is missing.
    """

    __slots__ = (
        "_file_rows",
        "_file_time_rows",
        "_files",
        "_last",
        "_offsets",
        "_path",
        "_taken",
        "_taken_rows",
        "_taken_time_rows",
        "_time_path",
        "_times",
    )

    def __init__(self, files: OpenFiles, directory: str, segment_name: str) -> None:
        parsed = parse_segment_file_name(segment_name)
        if parsed is None:
            raise InvariantError(f"{segment_name!r} is not the name of a segment")
        self._files = files
        self._path, self._time_path = (
            f"{directory}/{print_segment_file_name(parsed.base, generation=parsed.generation, kind=kind)}"
            for kind in (SegmentFileKind.INDEX, SegmentFileKind.TIME_INDEX)
        )
        self._offsets = OffsetIndex()
        self._times = TimeIndex()
        self.attach(rows=0, time_rows=0)

    def attach(self, *, rows: int, time_rows: int) -> None:
        """Reset the index to the first `rows` and `time_rows` rows of the files."""
        self._offsets.truncate(0)
        self._times.truncate(0)
        self._file_rows = rows
        self._file_time_rows = time_rows
        self._taken_rows = self._taken_time_rows = 0  # in-memory rows that were handed out for writing
        self._taken = TakenRows()
        self._last: _LastRows | None = None

    @property
    def row_counts(self) -> tuple[int, int]:
        """The number of offset rows and of time rows."""
        return self._file_rows + len(self._offsets), self._file_time_rows + len(self._times)

    @property
    def last_position(self) -> int:
        """The position in the last offset row, or 0 if there are no rows."""
        return self._last_rows().position

    def append(self, row: IndexRow, newest: TimeIndexRow | None) -> None:
        """Add an offset row, and also the time row if its timestamp exceeds the last one."""
        timestamp = self._last_rows().timestamp
        self._offsets.append(relative_offset=row.relative_offset, position=row.position)
        if newest is not None and newest.timestamp > timestamp:
            self._times.append(timestamp=newest.timestamp, relative_offset=newest.relative_offset)
            timestamp = newest.timestamp
        self._last = _LastRows(row.position, timestamp)

    def floor(self, relative_offset: int) -> IndexRow | None:
        """Return the last row at or below an offset."""
        row = self._offsets.floor(relative_offset)
        if row is None and self._file_rows:
            row = floor_index_row(self._read_row, row_count=self._file_rows, relative_offset=relative_offset)
        return row

    def floor_by_time(self, timestamp_ms: int) -> TimeIndexRow | None:
        """Return the last time row at or before a timestamp. No record up to its offset has a later one."""
        row = self._times.floor(timestamp_ms)
        if row is None and self._file_time_rows:
            row = floor_time_index_row(self._read_time_row, row_count=self._file_time_rows, timestamp=timestamp_ms)
        return row

    def floor_time_by_offset(self, relative_offset: int) -> TimeIndexRow | None:
        """Return the last time row at or below an offset. No record up to the row has a later timestamp."""
        rows = self._times
        if len(rows) and rows[0].relative_offset <= relative_offset:
            return rows[bisect_right(range(len(rows)), relative_offset, key=lambda row: rows[row].relative_offset) - 1]
        below = count_rows(
            self._read_time_row,
            row_count=self._file_time_rows,
            belongs=lambda row: TimeIndex.decode(row)[0].relative_offset <= relative_offset,
        )
        return TimeIndex.decode(self._read_time_row(below - 1))[0] if below else None

    def floor_by_position(self, position: int) -> IndexRow | None:
        """Return the last row that points at or before `position`."""
        rows = self._offsets
        if len(rows) and rows[0].position <= position:
            low, high = 0, len(rows)
            while high - low > 1:
                middle = (low + high) // 2
                low, high = (middle, high) if rows[middle].position <= position else (low, middle)
            return rows[low]
        below = self._count_stored_rows(position)
        return _decode_row(self._read_row(below - 1)) if below else None

    def first_after(self, position: int) -> IndexRow | None:
        """Return the first row in the file that points after `position`."""
        below = self._count_stored_rows(position)
        return _decode_row(self._read_row(below)) if below < self._file_rows else None

    def last_stored_rows(self) -> tuple[IndexRow | None, TimeIndexRow | None]:
        """Read the last offset row and the last time row that the files should have."""
        row, time_row = None, None
        if self._file_rows:
            row = _decode_row(self._read_row(self._file_rows - 1))
        if self._file_time_rows:
            time_row = TimeIndex.decode(self._read_time_row(self._file_time_rows - 1))[0]
        return row, time_row

    @property
    def has_new_rows(self) -> bool:
        """Whether some rows have not been written to the files yet."""
        is_grown = len(self._offsets) > self._taken_rows or len(self._times) > self._taken_time_rows
        return is_grown or bool(self._taken)

    def take_new_rows(self, *, is_last: bool = False) -> list[NewRows]:
        """Return the unwritten rows for the caller to write. `is_last` adds the trailers of a sealed segment."""
        self._taken.pop_written()
        taken = self._taken.hand_out(
            NewRows(
                self._path,
                INDEX_ROW_SIZE,
                self._file_rows + self._taken_rows,
                self._offsets.encode(first_row=self._taken_rows),
                is_last,
            ),
            NewRows(
                self._time_path,
                TIME_INDEX_ROW_SIZE,
                self._file_time_rows + self._taken_time_rows,
                self._times.encode(first_row=self._taken_time_rows),
                is_last,
            ),
        )
        self._taken_rows, self._taken_time_rows = len(self._offsets), len(self._times)
        return taken

    def drop_memory(self) -> None:
        """Drop all rows from memory. The files must have all of them."""
        rows, time_rows = self.row_counts
        last = self._last
        self.attach(rows=rows, time_rows=time_rows)
        self._last = last

    def _last_rows(self) -> _LastRows:
        """Return the values of the last rows, reading the files if they are not cached."""
        if self._last is None:
            row, time_row = self.last_stored_rows()
            self._last = _LastRows(row.position if row else 0, time_row.timestamp if time_row else _NO_TIME)
        return self._last

    def _count_stored_rows(self, position: int) -> int:
        """Count the rows in the file that point at or before `position`."""
        return count_rows(
            self._read_row, row_count=self._file_rows, belongs=lambda row: _decode_row(row).position <= position
        )

    def _read_row(self, row: int) -> bytes:
        return self._read(self._path, row, INDEX_ROW_SIZE)

    def _read_time_row(self, row: int) -> bytes:
        return self._read(self._time_path, row, TIME_INDEX_ROW_SIZE)

    def _read(self, path: str, row: int, size: int) -> bytes:
        content = read_range(self._files.get(path), path, size, row * size)
        if len(content) != size:
            raise DamageError(f"an index row is truncated to {len(content)} of {size} bytes")
        if row and not any(content):  # Rows ascend, so this one is a hole that a power cut has left.
            raise DamageError("an index row has only zeros")
        return content


def _decode_row(row: bytes) -> IndexRow:
    return OffsetIndex.decode(row)[0]
