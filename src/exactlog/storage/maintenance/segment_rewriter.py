"""Rewrites a segment batch by batch. The original file is used until the first change, and a copy after it."""

from typing import Final

from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.segments.segment import Segment

_CHUNK_BYTES: Final = 1024 * 1024


class SegmentPiece:
    """The part of one segment that survives compaction. The caller passes in every batch in order.

    Attributes:
        source: the original segment.
        temporary_path: the path of the temporary copy, which exists once a batch has changed.
        size: the number of surviving bytes.
        records_removed: the number of records removed, including transaction markers.
    """

    def __init__(self, filesystem: Filesystem, source: Segment, temporary_path: str) -> None:
        self._filesystem = filesystem
        self._file: File | None = None
        self._buffer = bytearray()
        self._filler_size = 0
        self.source = source
        self.temporary_path = temporary_path
        self.size = 0
        self.records_removed = 0

    @property
    def is_changed(self) -> bool:
        """Whether any batch was changed or removed."""
        return self._file is not None

    @property
    def size_within(self) -> int:
        """The size without the trailing filler, which is dropped if another piece follows in the same file."""
        return self.size - self._filler_size

    def keep(self, position: int, header: BatchHeader) -> None:
        """Keep the next batch unchanged."""
        if self._file is None:
            self.size += header.size_bytes
        else:
            self._add(self.source.read_batch(position, header))

    def replace(self, position: int, header: BatchHeader, batch: bytes, *, kept: int = 0) -> None:
        """Replace the next batch with `batch`, which keeps `kept` of its records. Empty bytes remove it."""
        self.records_removed += header.record_count - kept
        if self._file is None:
            self._file = self._filesystem.open(self.temporary_path, create=True)
            self._file.truncate(0)
            copy_bytes(self.open_source(), self._file, size=position, position=0)
            self.size = position
        self._add(batch)

    def end_with_filler(self, position: int, header: BatchHeader, filler: bytes | None) -> None:
        """Replace the last batch with a filler. Pass None if that batch is already a filler."""
        if filler is None:
            self.keep(position, header)
        else:
            self.replace(position, header, filler)
        self._filler_size = header.size_bytes if filler is None else len(filler)

    def finish(self) -> None:
        """Write the buffered batches."""
        self._write()

    def open(self) -> File:
        """Return the file whose first `size` bytes are the surviving batches."""
        return self.open_source() if self._file is None else self._file

    def open_source(self) -> File:
        """Open the original segment file."""
        return self._filesystem.open(self.source.path, read_only=True)

    def _add(self, batch: bytes) -> None:
        self._buffer += batch
        self.size += len(batch)
        if len(self._buffer) >= _CHUNK_BYTES:
            self._write()

    def _write(self) -> None:
        if self._file is not None and self._buffer:
            self._file.write_at((bytes(self._buffer),), self.size - len(self._buffer))
            self._buffer.clear()


def copy_bytes(source: File, target: File, *, size: int, position: int) -> None:
    """Copy the first `size` bytes of `source` to `position` in `target`."""
    for start in range(0, size, _CHUNK_BYTES):
        target.write_at((source.read_at(min(_CHUNK_BYTES, size - start), start),), position + start)
