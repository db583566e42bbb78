"""Verifies a segment's index files row by row during a scan of its batches.

Only the rows that a checkpoint counts are checked, because later rows are rewritten before they are used. Rows and
batches are merged in ascending order, so neither is held in memory in full. The merge key of a row is called its point:
a byte position for `.index`, and an offset for `.timeindex` and `.txnindex`.
"""

from collections.abc import Iterator
from typing import Final

import crc32c
from msgspec import UNSET, Struct

from exactlog.core.deltalog.checkpoint_format import SegmentEntry
from exactlog.core.deltalog.log_path import SegmentFileKind, parse_segment_file_name, print_segment_file_name
from exactlog.core.log.aborted_index_format import (
    ABORTED_INDEX_ROW_SIZE,
    AbortedTransaction,
    decode_aborted_transactions,
    encode_aborted_transaction,
)
from exactlog.core.log.index_format import (
    INDEX_ROW_SIZE,
    TIME_INDEX_ROW_SIZE,
    TRAILER_SIZE,
    IndexTrailer,
    OffsetIndex,
    TimeIndex,
    decode_trailer,
)
from exactlog.core.model.errors import DamageError, InvariantError
from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.verify.findings import Finding, Kind, make_finding

_ROWS_PER_READ: Final = 4096
_CRC_SIZE: Final = 4
_NO_VALUE: Final = object()

_ROW_SIZES: Final = {
    SegmentFileKind.INDEX: INDEX_ROW_SIZE,
    SegmentFileKind.TIME_INDEX: TIME_INDEX_ROW_SIZE,
    SegmentFileKind.ABORTED_INDEX: ABORTED_INDEX_ROW_SIZE,
}


class AbortedRows(Struct, frozen=True):
    """The number of aborted transactions in a segment, and the CRC-32C of their index rows."""

    count: int
    crc: int

    def followed_by(self, aborted: AbortedTransaction) -> AbortedRows:
        """Return the count and CRC after one more row."""
        return AbortedRows(self.count + 1, crc32c.crc32c(encode_aborted_transaction(aborted), self.crc))


NO_ABORTED_ROWS: Final = AbortedRows(0, 0)


def aborted_rows_of(entry: SegmentEntry) -> AbortedRows:
    """Return the count and CRC that a checkpoint records for a segment."""
    if entry.aborted_entries is UNSET or entry.aborted_crc is UNSET:
        return NO_ABORTED_ROWS
    return AbortedRows(entry.aborted_entries, int(entry.aborted_crc, 16))


class CountedRows(Struct, frozen=True):
    """The newest checkpoint's record of a segment's indexes.

    Attributes:
        rows: the number of valid rows in `.index`.
        time_rows: the number of valid rows in `.timeindex`.
        aborted_rows: the number of valid rows in `.txnindex`.
        is_sealed: whether the segment was sealed by then, so that its index files must have trailers.
        first_offset: the base offset of the table's first segment. If a transaction began before it, a rebuilt row may
            record a later first offset.
    """

    rows: int
    time_rows: int
    aborted_rows: int
    is_sealed: bool
    first_offset: int


NOTHING_COUNTED: Final = CountedRows(0, 0, 0, is_sealed=False, first_offset=0)


class SegmentIndexes:
    """Checks one segment's three index files against its batches, which the caller passes in order."""

    def __init__(self, filesystem: Filesystem, directory: str, segment_name: str, counted: CountedRows) -> None:
        parsed = parse_segment_file_name(segment_name)
        if parsed is None:
            raise InvariantError(f"{segment_name!r} is not the name of a segment")
        self._base = parsed.base
        files = {
            kind: _IndexFile(
                filesystem,
                directory,
                print_segment_file_name(parsed.base, generation=parsed.generation, kind=kind),
                row_size=row_size,
            )
            for kind, row_size in _ROW_SIZES.items()
        }
        self._offsets = _Rows(files[SegmentFileKind.INDEX], SegmentFileKind.INDEX, counted.rows)
        self._times = _Rows(files[SegmentFileKind.TIME_INDEX], SegmentFileKind.TIME_INDEX, counted.time_rows)
        self._aborted = _Rows(files[SegmentFileKind.ABORTED_INDEX], SegmentFileKind.ABORTED_INDEX, counted.aborted_rows)
        self._first_offset = counted.first_offset
        self._is_counted_as_sealed = counted.is_sealed

    def check_batch(self, position: int, header: BatchHeader, max_timestamp: int) -> None:
        """Check the next batch. `max_timestamp` is the greatest data timestamp up to and including it."""
        is_newest = header.max_timestamp == max_timestamp and not header.is_control and header.record_count > 0
        self._offsets.check(position, header.base_offset - self._base)
        self._times.check(header.last_offset - self._base, max_timestamp if is_newest else _NO_VALUE)

    def check_abort(self, aborted: AbortedTransaction) -> None:
        """Check the row of an abort marker."""
        is_whole = aborted.first_offset >= self._first_offset
        self._aborted.check(aborted.last_offset, aborted if is_whole else None)

    def accept_unknown_abort(self, offset: int) -> None:
        """Accept any row at this offset, because the transaction that its marker may abort is unknown."""
        self._aborted.check(offset, None)

    def skip_to(self, position: int, offset: int) -> None:
        """Skip the rows before this point, because their batches could not be scanned."""
        self._offsets.skip_to(position)
        self._times.skip_to(offset - self._base)
        self._aborted.skip_to(offset)

    def finish(self, *, is_active: bool) -> Iterator[Finding]:
        """Yield the findings about wrong or missing rows. Call this after the last batch.

        Args:
            is_active: whether the segment may still grow.
        """
        for rows in (self._offsets, self._times, self._aborted):
            faults = list(rows.finish())
            yield from faults
            if not faults and not is_active:
                is_due = self._is_counted_as_sealed and (rows is not self._aborted or rows.count > 0)
                yield from rows.file.check_trailer(rows.count, is_due=is_due)


class _IndexFile:
    """One index file, which may be missing. It is reopened for each read."""

    def __init__(self, filesystem: Filesystem, directory: str, name: str, *, row_size: int) -> None:
        self._filesystem = filesystem
        self._path = f"{directory}/{name}"
        self.name = name
        self.row_size = row_size
        self.exists = filesystem.exists(self._path)
        self.size = filesystem.file_size(self._path) if self.exists else 0

    @property
    def row_count(self) -> int:
        """The number of complete rows, from the trailer if there is one, else from the file size."""
        trailer = self._trailer()
        return self.size // self.row_size if trailer is None else trailer.row_count

    def chunks(self, size: int, *, chunk_size: int) -> Iterator[bytes]:
        """Yield the first `size` bytes in chunks."""
        if not self.exists:
            return
        file = self._filesystem.open(self._path, read_only=True)
        for position in range(0, size, chunk_size):
            yield file.read_at(min(chunk_size, size - position), position)

    def check_trailer(self, row_count: int, *, is_due: bool) -> Iterator[Finding]:
        """Yield the findings about the trailer of a sealed segment's index file.

        Args:
            row_count: the number of rows that the checkpoint counts.
            is_due: whether the segment was sealed before the checkpoint, so that a trailer is required.
        """
        if not self.exists:
            return
        trailer = self._trailer()
        if trailer is not None:
            crc = 0
            for chunk in self.chunks(self.size - _CRC_SIZE, chunk_size=_ROWS_PER_READ * self.row_size):
                crc = crc32c.crc32c(chunk, crc)
            if crc != trailer.crc:
                message = f"its rows have CRC {crc:08x}, but its trailer says {trailer.crc:08x}"
                yield make_finding(Kind.INDEX_DAMAGED, self.name, message)
        elif is_due and self.size >= row_count * self.row_size + TRAILER_SIZE:
            position = row_count * self.row_size
            message = f"the bytes after its {row_count} rows are not a valid trailer"
            yield make_finding(Kind.INDEX_DAMAGED, self.name, message, position=position)
        elif is_due:
            message = "its trailer is missing, because the file was being written or a power cut truncated it"
            yield make_finding(Kind.INDEX_INCOMPLETE, self.name, message)

    def _trailer(self) -> IndexTrailer | None:
        if self.size < TRAILER_SIZE:
            return None
        last = self._filesystem.open(self._path, read_only=True).read_at(TRAILER_SIZE, self.size - TRAILER_SIZE)
        return decode_trailer(last, file_size=self.size, row_size=self.row_size)


class _Rows:
    """A cursor over the counted rows of one index file. Each row must match a batch at its point.

    Attributes:
        fault: the finding for the first wrong row. Later rows are not checked.
    """

    def __init__(self, file: _IndexFile, kind: SegmentFileKind, count: int) -> None:
        self.file = file
        self.count = count
        self.fault: Finding | None = None
        self._checked = 0
        self._ignored_below = 0
        self._rows = self._read(kind)
        self._row = self._next()

    def check(self, point: int, value: object) -> None:
        """Advance to `point`. If a row is at that point, it must equal `value`, unless `value` is None."""
        while (row := self._upcoming()) is not None and row[0] < point:
            self._pass()
        if row is not None and row[0] == point:
            if value is not None and row[1] != value:
                self._fail("it does not match the batch that it points to")
            else:
                self._advance()

    def skip_to(self, point: int) -> None:
        """Accept all rows below this point without checking them."""
        self._ignored_below = point

    def finish(self) -> Iterator[Finding]:
        """Yield a finding if a row is wrong or if there are fewer rows than the checkpoint counts."""
        while self._row is not None:
            self._pass()
        missing = self.count - self._checked
        if self.fault is not None:
            yield self.fault
        elif missing > 0:
            rows = "1 row" if missing == 1 else f"{missing} rows"
            message = f"it lacks {rows}" if self.file.exists else f"the file is missing and should have {rows}"
            yield make_finding(Kind.INDEX_INCOMPLETE, self.file.name, message)

    def _upcoming(self) -> tuple[int, object] | None:
        return self._row

    def _pass(self) -> None:
        """Handle a row whose point was passed without a matching batch."""
        assert self._row is not None
        if self._row[0] < self._ignored_below:
            self._advance()
        else:
            self._fail("it does not point to the start of a batch")

    def _fail(self, what: str) -> None:
        position = self._checked * self.file.row_size
        message = f"row {self._checked} of {self.count}: {what}"
        self.fault = make_finding(Kind.INDEX_DAMAGED, self.file.name, message, position=position)
        self._row = None

    def _advance(self) -> None:
        self._checked += 1
        self._row = self._next()

    def _next(self) -> tuple[int, object] | None:
        try:
            return next(self._rows, None)
        except (DamageError, OSError) as error:
            self.fault = make_finding(
                Kind.INDEX_DAMAGED, self.file.name, str(error), position=self._checked * self.file.row_size
            )
            return None

    def _read(self, kind: SegmentFileKind) -> Iterator[tuple[int, object]]:
        """Yield the point and the value of each row."""
        row_size = self.file.row_size
        size = min(self.count, self.file.row_count) * row_size
        for chunk in self.file.chunks(size, chunk_size=_ROWS_PER_READ * row_size):
            rows = chunk[: len(chunk) // row_size * row_size]
            match kind:
                case SegmentFileKind.INDEX:
                    index = OffsetIndex.decode(rows)
                    yield from (
                        (row.position, row.relative_offset) for row in map(index.__getitem__, range(len(index)))
                    )
                case SegmentFileKind.TIME_INDEX:
                    times = TimeIndex.decode(rows)
                    yield from (
                        (row.relative_offset, row.timestamp) for row in map(times.__getitem__, range(len(times)))
                    )
                case SegmentFileKind.ABORTED_INDEX:
                    for aborted in decode_aborted_transactions(rows):
                        yield aborted.last_offset, aborted
                case SegmentFileKind.LOG:
                    raise InvariantError("a segment file is not an index file")
