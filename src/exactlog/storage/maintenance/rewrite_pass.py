"""Turns rewritten pieces into durable, indexed segments. Compaction and redaction share this."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import crc32c

from exactlog.core.deltalog.table_segments import next_generation
from exactlog.core.model.errors import DamageError, DecodeError, InvariantError
from exactlog.core.record.batch_format import BatchHeader, crc_is_valid
from exactlog.storage.fault_points import COMPACTION_AFTER_WRITE
from exactlog.storage.fs.atomic_write import sync_data, sync_names
from exactlog.storage.maintenance.pacing import Pause
from exactlog.storage.maintenance.segment_rewriter import SegmentPiece
from exactlog.storage.partition.pending_versions import Rewriting, TableChange
from exactlog.storage.segments.aborted_transactions import rebuild_aborted
from exactlog.storage.segments.batch_scan import walk_batches
from exactlog.storage.segments.segment import Segment, SegmentFiles

_INDEXED_BYTES_PER_WRITE: Final = 32 * 1024 * 1024  # keeps the writes of index rows small too


class RewritePass:
    """Base class of the passes that replace sealed segments of one partition."""

    def __init__(self, files: SegmentFiles, directory: str, *, pause: Pause) -> None:
        self._filesystem = files.filesystem
        self._files = files
        self._directory = directory
        self._pause = pause
        self._new_names: list[str] = []

    def discard(self) -> None:
        """Delete the files of the last pass, because its commit was not published."""
        for name in self._new_names:
            with suppress(OSError):
                self._files.remove(self._directory, name)

    def _next_name(self, segment: Segment) -> str:
        return next_generation(segment.name)

    def _new_piece(self, segment: Segment) -> SegmentPiece:
        name = self._next_name(segment)
        self._new_names.append(name)
        return SegmentPiece(self._filesystem, segment, f"{self._directory}/{name}", self._pause)

    def _read_batch(self, segment: Segment, position: int, header: BatchHeader) -> bytes:
        batch = segment.read_batch(position, header)
        if not crc_is_valid(batch):
            raise DamageError(
                f"{segment.path}: the batch at byte {position} does not match its checksum",
                hint="run `exactlog log verify` for details; this pass changed nothing",
            )
        return batch

    def _undecodable(self, segment: Segment, position: int, error: DecodeError) -> DamageError:
        return DamageError(
            f"{segment.path}: the batch at byte {position} cannot be read: {error}",
            hint="run `exactlog log verify --deep` for details; this pass changed nothing",
        )

    def _finish(
        self,
        segments: Sequence[Segment],
        groups: Sequence[Sequence[SegmentPiece]],
        *,
        has_aborted: bool,
        removed_tombstones_end: int | None = None,
    ) -> TableChange:
        """Make the new segments and their indexes durable, and return the change to commit."""
        crc, rewritten = 0, list[Rewriting]()
        for group in groups:
            segment, crc = self._make_segment(group, crc)
            rewritten.append(Rewriting([piece.source.in_table() for piece in group], segment))
        change = TableChange(rewritten=rewritten, data_crc=crc, removed_tombstones_end=removed_tombstones_end)
        new = [rewriting.added for rewriting in rewritten]
        if has_aborted:
            rebuild_aborted(change.applied_to(segments), new, pause=self._pause)
        for segment in new:
            for rows in segment.take_new_rows(is_last=True):
                rows.is_synced = True  # Otherwise a fetch after a power cut would have to scan the whole segment.
                rows.write(self._filesystem)
            segment.drop_memory()
        sync_names(self._filesystem, self._directory)
        return change

    def _make_segment(self, group: Sequence[SegmentPiece], crc: int) -> tuple[Segment, int]:
        """Build one segment from a group of pieces. Return it with the running CRC-32C of the pass."""
        first, last = group[0].source, group[-1].source
        if len(group) > 1:
            self._join(group)
        COMPACTION_AFTER_WRITE.reach()
        segment = self._files.named(self._directory, self._next_name(first), base_offset=first.base_offset)
        file = self._filesystem.open(segment.path)
        sync_data(file)
        indexed_size = 0
        for found in walk_batches(file, 0, file.size()):
            self._pause()
            segment.on_appended((found.header,), found.position)
            crc = crc32c.crc32c(found.content, crc)
            if segment.size - indexed_size >= _INDEXED_BYTES_PER_WRITE:
                indexed_size = segment.size
                for rows in segment.take_new_rows():
                    rows.write(self._filesystem)
        if segment.size != file.size() or segment.next_offset != last.next_offset:
            raise InvariantError(
                f"{segment.path}: the rewritten segment has {segment.size} bytes up to offset {segment.next_offset}, "
                "which does not match its source"
            )
        return segment, crc

    def _join(self, group: Sequence[SegmentPiece]) -> None:
        """Append the other pieces to the copy of the first one, and delete their own copies."""
        appender = group[0].continue_at(group[0].size_within)
        for piece in group[1:]:
            self._pause()
            appender.copy(piece.open(), piece.size if piece is group[-1] else piece.size_within)
            if piece.is_changed:
                self._filesystem.remove(piece.path)
        appender.flush()
