"""Scans one segment's batches from byte 0 to the end that a version records, using reads of bounded size."""

import logging
from collections.abc import Iterator
from typing import Final

import crc32c

from exactlog.core.deltalog.table_segments import is_rewritten
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.record.batch_format import ATTRIBUTES_POSITION, BATCH_OVERHEAD, BatchHeader, decode_header
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.verify.findings import Findings, Kind, make_finding
from exactlog.storage.verify.indexes import NO_ABORTED_ROWS, AbortedRows, CountedRows, SegmentIndexes

_logger = logging.getLogger(__name__)

_WINDOW_BYTES: Final = 1024 * 1024

_ABSENCES: Final = frozenset({Kind.SEGMENT_MISSING, Kind.BYTES_MISSING, Kind.BYTES_LOST, Kind.FILE_UNREADABLE})
"""Reported only once per segment, because every later version would repeat them."""


class _ScanStoppedError(Exception):
    """The scan cannot continue to the next batch."""

    def __init__(self, kind: Kind, position: int | None, message: str) -> None:
        super().__init__(message)
        self.kind = kind
        self.position = position


class SegmentWalk:
    """The scan of one segment, which advances as versions are replayed.

    Attributes:
        name: the segment's file name.
        base_offset: its first offset.
        position: the byte position reached.
        next_offset: the offset reached.
        max_timestamp: the greatest timestamp so far.
        data_crc: the running CRC-32C of the bytes scanned since the caller last set it.
        batches: the number of valid batches.
        records: the number of records in them, excluding transaction markers.
        findings: the findings for the segment and its indexes.
        faults: the number of findings about the segment's bytes.
        is_sound: whether every byte so far was present and part of a valid batch.
        aborted: the rows that its aborted-transaction index must have, or None if they are unknown.
    """

    def __init__(
        self, filesystem: Filesystem, directory: str, name: str, base_offset: int, counted: CountedRows
    ) -> None:
        self._filesystem = filesystem
        self._path = f"{directory}/{name}"
        self._file: File | None = None
        self._window = memoryview(b"")
        self._window_position = 0
        self._is_absence_reported = False
        self._damaged_offset: int | None = None  # the previous batch's base offset, if that batch was corrupt
        self.name = name
        self.base_offset = base_offset
        self.position = 0
        self.next_offset = base_offset
        self._may_have_gaps = is_rewritten(name)
        self.max_timestamp: int = NO_TIMESTAMP
        self._data_max_timestamp: int = NO_TIMESTAMP
        self.data_crc = 0
        self.batches = 0
        self.records = 0
        self.findings = Findings()
        self.faults = 0
        self.is_sound = True
        self.aborted: AbortedRows | None = NO_ABORTED_ROWS
        self.indexes: SegmentIndexes | None = SegmentIndexes(filesystem, directory, name, counted)

    def walk(
        self, end: int, end_offset: int, *, version: int | None, is_loss_allowed: bool
    ) -> Iterator[tuple[int, BatchHeader]]:
        """Yield the position and header of each valid batch from the current position up to `end`.

        Args:
            end: the exclusive end position in bytes.
            end_offset: the exclusive end offset that the batches must reach.
            version: the version that added these bytes, or None if it has expired.
            is_loss_allowed: whether a power cut may have lost the end of the file.
        """
        try:
            self._check_size(end, version, is_loss_allowed=is_loss_allowed)
            while self.position < end:
                yield from self._next_batch(end, end_offset, version)
            if self._damaged_offset is not None:
                self.skip_to(end, end_offset)
            if self.next_offset != end_offset:
                message = f"the batches up to byte {end} have end offset {self.next_offset}, expected {end_offset}"
                raise _ScanStoppedError(Kind.OFFSETS_BROKEN, end, message)
        except _ScanStoppedError as error:
            if self._damaged_offset is None:  # otherwise it is a consequence of the previous finding
                self._report_stop(error, version)
            self.skip_to(end, end_offset)
        except OSError as error:
            self._report_stop(
                _ScanStoppedError(Kind.FILE_UNREADABLE, self.position, f"it cannot be read: {error}"), version
            )
            self.skip_to(end, end_offset)

    def take_abort(self, aborted: AbortedTransaction) -> None:
        """Record that the last batch scanned is the abort marker of this transaction."""
        if self.aborted is not None:
            self.aborted = self.aborted.followed_by(aborted)
        if self.indexes is not None:
            self.indexes.check_abort(aborted)

    def take_unknown_abort(self, offset: int) -> None:
        """Record a marker that may abort a transaction whose details are unknown."""
        self.aborted = None
        if self.indexes is not None:
            self.indexes.accept_unknown_abort(offset)

    def skip_to(self, position: int, offset: int) -> None:
        """Resume at this position and offset, leaving the bytes before it unverified."""
        self.is_sound = False
        self._damaged_offset = None
        self.position = position
        self.next_offset = offset
        if self.indexes is not None:
            self.indexes.skip_to(position, offset)

    def read_batch(self, position: int, header: BatchHeader) -> memoryview:
        return self._bytes(position, header.size_bytes)

    def report(self, kind: Kind, message: str, *, version: int | None, position: int | None) -> None:
        """Add a finding about this segment's bytes."""
        self.faults += 1
        self.findings.add(make_finding(kind, self.name, message, version=version, position=position))

    def finish(self, *, is_active: bool) -> None:
        """End the scan: report index problems and trailing bytes, and close the files."""
        if self.indexes is None:
            return
        _logger.info("%s: %d batches", self._path, self.batches)
        if not self._is_absence_reported:
            for finding in self.indexes.finish(is_active=is_active):
                self.findings.add(finding)
            surplus = 0 if self._file is None else self._file.size() - self.position
            if surplus > 0:
                message = f"{surplus} bytes follow the end of the last version"
                self.report(Kind.BYTES_BEHIND, message, version=None, position=self.position)
        self.indexes = self._file = None
        self._window = memoryview(b"")

    def _check_size(self, end: int, version: int | None, *, is_loss_allowed: bool) -> None:
        try:
            if self._file is None:
                self._file = self._filesystem.open(self._path, read_only=True)
        except FileNotFoundError:
            kind = Kind.BYTES_LOST if is_loss_allowed else Kind.SEGMENT_MISSING
            raise _ScanStoppedError(kind, None, f"the file is missing, but {_referrer(version)} refers to it") from None
        size = self._file.size()
        if size < end:
            kind = Kind.BYTES_LOST if is_loss_allowed else Kind.BYTES_MISSING
            raise _ScanStoppedError(kind, size, f"the file has {size} bytes, but {_referrer(version)} needs {end}")

    def _report_stop(self, error: _ScanStoppedError, version: int | None) -> None:
        if error.kind in _ABSENCES:
            if self._is_absence_reported:
                self.faults += 1
                return
            self._is_absence_reported = True
        self.report(error.kind, str(error), version=version, position=error.position)

    def _next_batch(self, end: int, end_offset: int, version: int | None) -> Iterator[tuple[int, BatchHeader]]:
        position = self.position
        try:
            header = decode_header(self._bytes(position, min(BATCH_OVERHEAD, end - position)))
        except DecodeError as error:
            raise _ScanStoppedError(Kind.BATCH_DAMAGED, position, str(error)) from error
        if position + header.size_bytes > end:
            message = f"a batch declares {header.size_bytes} bytes, but only {end - position} are left"
            raise _ScanStoppedError(Kind.BATCH_DAMAGED, position, message)
        is_after_gap = self._may_have_gaps and self.next_offset < header.base_offset < end_offset
        is_in_line = header.base_offset == self.next_offset or is_after_gap
        is_after_damage = self._damaged_offset is not None and self._damaged_offset < header.base_offset < end_offset
        if is_after_gap or is_after_damage:
            self.next_offset = header.base_offset
        if header.base_offset != self.next_offset or header.last_offset_delta < 0:
            message = (
                f"a batch has offsets {header.base_offset} to {header.last_offset}, but should start at "
                f"{self.next_offset}"
            )
            raise _ScanStoppedError(Kind.OFFSETS_BROKEN, position, message)
        crc = self._take_crc(position, header.size_bytes)
        if crc != header.crc:
            if is_in_line:  # otherwise it is a consequence of the previous finding
                message = (
                    f"the batch at offset {header.base_offset} has CRC {crc:08x}, but its header says {header.crc:08x}"
                )
                self.report(Kind.BATCH_DAMAGED, message, version=version, position=position)
            self.skip_to(position + header.size_bytes, header.next_offset)
            self._damaged_offset = header.base_offset  # the corruption may be in the header itself
            return
        self.position = position + header.size_bytes
        self.next_offset = header.next_offset
        self._damaged_offset = None
        self.batches += 1
        self.records += 0 if header.is_control else header.record_count
        self.max_timestamp = max(self.max_timestamp, header.max_timestamp)
        if not header.is_control and header.record_count:
            self._data_max_timestamp = max(self._data_max_timestamp, header.max_timestamp)
        if self.indexes is not None:
            self.indexes.check_batch(position, header, self._data_max_timestamp)
        yield position, header

    def _take_crc(self, position: int, size: int) -> int:
        """Compute a batch's CRC, and add its bytes to `data_crc`."""
        crc, end, skipped = 0, position + size, ATTRIBUTES_POSITION
        while position < end:
            piece = self._bytes(position, min(_WINDOW_BYTES, end - position))
            self.data_crc = crc32c.crc32c(piece, self.data_crc)
            crc = crc32c.crc32c(piece[skipped:], crc)
            position, skipped = position + len(piece), 0
        return crc

    def _bytes(self, position: int, size: int) -> memoryview:
        """Read bytes through a read-ahead window."""
        start = position - self._window_position
        if start < 0 or start + size > len(self._window):
            assert self._file is not None
            self._window = memoryview(self._file.read_at(max(size, _WINDOW_BYTES), position))
            self._window_position, start = position, 0
        if len(self._window) - start < size:
            raise _ScanStoppedError(Kind.BYTES_MISSING, position, "the file became shorter while it was read")
        return self._window[start : start + size]


def _referrer(version: int | None) -> str:
    return "a checkpoint" if version is None else f"version {version}"
