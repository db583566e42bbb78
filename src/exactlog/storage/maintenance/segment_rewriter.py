"""Rewrites a segment batch by batch. The original file is used until the first change, and a copy after it."""

from typing import Final

from exactlog.core.record.batch_format import BatchHeader
from exactlog.storage.fs.atomic_write import sync_data
from exactlog.storage.fs.filesystem import File, Filesystem
from exactlog.storage.maintenance.pacing import Pause
from exactlog.storage.segments.segment import Segment

WRITE_BYTES: Final = 256 * 1024
"""The size of one write. Each is synced, because a group commit may have to wait for a sync or for a cluster entry."""


class FileAppender:
    """Replaces the content of a file from `position` on, in bounded writes and syncs."""

    def __init__(self, file: File, position: int, pause: Pause) -> None:
        file.truncate(position)
        self._file = file
        self._written = position
        self._pause = pause
        self._buffer = bytearray()

    def append(self, content: bytes) -> None:
        self._buffer += content
        while len(self._buffer) >= WRITE_BYTES:
            self._write()
            sync_data(self._file)

    def copy(self, source: File, size: int) -> None:
        """Append the first `size` bytes of `source`."""
        for start in range(0, size, WRITE_BYTES):
            self.append(source.read_at(min(WRITE_BYTES, size - start), start))

    def flush(self) -> None:
        """Write the remaining bytes, without a sync."""
        if self._buffer:
            self._write()

    def _write(self) -> None:
        self._pause()
        content = bytes(self._buffer[:WRITE_BYTES])
        self._file.write_at((content,), self._written)
        del self._buffer[:WRITE_BYTES]
        self._written += len(content)


class SegmentPiece:
    """The part of one segment that survives compaction. The caller passes in every batch in order.

    Attributes:
        source: the original segment.
        path: the path of the copy, which exists once a batch has changed.
        is_changed: whether any batch was changed or removed.
        size: the number of surviving bytes.
        records_removed: the number of records removed, including transaction markers.
    """

    def __init__(self, filesystem: Filesystem, source: Segment, path: str, pause: Pause) -> None:
        self._filesystem = filesystem
        self._pause = pause
        self._copy: FileAppender | None = None
        self._filler_size = 0
        self.source = source
        self.path = path
        self.is_changed = False
        self.size = 0
        self.records_removed = 0

    @property
    def size_within(self) -> int:
        """The size without the trailing filler, which is dropped if another piece follows in the same file."""
        return self.size - self._filler_size

    def keep(self, position: int, header: BatchHeader) -> None:
        """Keep the next batch unchanged."""
        if self._copy is not None:
            self._copy.append(self.source.read_batch(position, header))
        self.size += header.size_bytes

    def replace(self, header: BatchHeader, batch: bytes, *, kept: int = 0) -> None:
        """Replace the next batch with `batch`, which keeps `kept` of its records. Empty bytes remove it."""
        if self._copy is None:
            self._copy = self.continue_at(self.size)
            self.is_changed = True
        self._copy.append(batch)
        self.size += len(batch)
        self.records_removed += header.record_count - kept

    def end_with_filler(self, position: int, header: BatchHeader, filler: bytes | None) -> None:
        """Replace the last batch with a filler. Pass None if that batch is already a filler."""
        if filler is None:
            self.keep(position, header)
        else:
            self.replace(header, filler)
        self._filler_size = header.size_bytes if filler is None else len(filler)

    def finish(self) -> None:
        """Write the buffered batches and close the copy."""
        if self._copy is not None:
            self._copy.flush()
            self._copy = None

    def continue_at(self, size: int) -> FileAppender:
        """Return an appender that follows the first `size` surviving bytes in the copy. Create the copy if needed."""
        if self.is_changed:
            return FileAppender(self._filesystem.open(self.path), size, self._pause)
        appender = FileAppender(self._filesystem.open(self.path, create=True), 0, self._pause)
        appender.copy(self.open(), size)
        return appender

    def open(self) -> File:
        """Return the file whose first `size` bytes are the surviving batches."""
        return self._filesystem.open(self.path if self.is_changed else self.source.path, read_only=True)
