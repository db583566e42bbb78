"""Key compaction of one partition: sealed segments are rewritten with fewer records, as a new generation.

`core.log.compaction` decides which records to keep. This module reads the segments, writes the new ones under temporary
names, syncs and renames them, and builds their indexes. The caller then publishes the delta commit that swaps them in.
Until then the table is unchanged, and files left by a crash are not part of it.

A segment that loses no record is not rewritten. Adjacent small segments are merged, up to `segment.bytes`. The last
batch of each new segment is always kept, as an empty filler batch without a producer if necessary, so that the segment
really ends at its recorded end offset.
"""

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final

import crc32c
from msgspec import Struct

from exactlog.core.deltalog.log_path import parse_segment_file_name, print_segment_file_name, print_temporary_name
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.compaction import (
    AbortedRanges,
    BatchDecision,
    BatchFilter,
    Fate,
    KeyOffsets,
    LastOfProducer,
)
from exactlog.core.model.errors import DamageError, DecodeError, InvariantError
from exactlog.core.model.ids import Offset, ProducerId
from exactlog.core.model.limits import COMPACTION_KEYS_MAX
from exactlog.core.record.batch_format import BatchHeader, crc_is_valid
from exactlog.core.record.batch_rewriting import (
    StoredRecords,
    empty_batch,
    filler_batch,
    index_records,
    is_filler,
    keep_records,
)
from exactlog.core.record.control_record_format import decode_marker_batch
from exactlog.storage.fs.atomic_write import sync_data, sync_names
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.maintenance.segment_rewriter import SegmentPiece, copy_bytes
from exactlog.storage.partition.pending_versions import Rewriting, TableChange
from exactlog.storage.segments.aborted_transactions import rebuild_aborted
from exactlog.storage.segments.batch_scan import walk_batches
from exactlog.storage.segments.segment import Segment, SegmentFiles

_logger = logging.getLogger(__name__)

_RELATIVE_OFFSET_MAX: Final = 2**31 - 1  # the largest relative offset in an index row


class CompactionRules(Struct, frozen=True, kw_only=True):
    """The settings of a compaction.

    Attributes:
        now_ms: the current time.
        delete_retention_ms: `delete.retention.ms`.
        min_lag_ms: `min.compaction.lag.ms`.
        segment_bytes: the maximum size of a merged segment.
        keys_max: the maximum number of keys held in memory per pass.
    """

    now_ms: int
    delete_retention_ms: int
    min_lag_ms: int
    segment_bytes: int
    keys_max: int = COMPACTION_KEYS_MAX


class CompactedPart(Struct, frozen=True, kw_only=True):
    """The result of one pass.

    Attributes:
        end_offset: the end of the range whose keys this pass collected. The next pass starts there.
        change: the change to commit, or None if the pass changed nothing.
        records_removed: the number of records removed.
    """

    end_offset: Offset
    change: TableChange | None
    records_removed: int


class CompactionSource(Struct, frozen=True, kw_only=True):
    """The state of the partition to compact.

    Attributes:
        segments: the committed segments in offset order. The last one is active.
        last_stable_offset: the first offset of an open transaction, or the end offset.
        find_aborted: returns the aborted transactions in an offset range.
        last_batches: the last batch of each known producer.
    """

    segments: Sequence[Segment]
    last_stable_offset: Offset
    find_aborted: Callable[[Offset, Offset], Sequence[AbortedTransaction]]
    last_batches: Mapping[ProducerId, LastOfProducer]


def compactable_segments(source: CompactionSource, rules: CompactionRules) -> list[Segment]:
    """Return the leading segments that are sealed, old enough, and below the last stable offset.

    This follows `cleanableOffsets` in Apache Kafka, but takes only whole segments.
    """
    found: list[Segment] = []
    for segment in source.segments[:-1]:
        is_too_young = rules.min_lag_ms > 0 and segment.max_timestamp > rules.now_ms - rules.min_lag_ms
        if segment.next_offset > source.last_stable_offset or is_too_young:
            break
        found.append(segment)
    return found


class Compaction:
    """Compacts one partition in passes. Its methods block.

    They raise `DamageError` for corrupt data and `OSError` for I/O errors. In both cases they first try to delete the
    files that the pass created.

    Args:
        filesystem: holds the partition.
        files: creates its `Segment` objects.
        directory: the partition's directory.
        rules: the compaction settings.
    """

    def __init__(self, filesystem: Filesystem, files: SegmentFiles, directory: str, rules: CompactionRules) -> None:
        self._filesystem = filesystem
        self._files = files
        self._directory = directory
        self._rules = rules
        self._created_paths: list[str] = []

    def run_pass(self, source: CompactionSource, start_offset: int) -> CompactedPart | None:
        """Compact using the keys from `start_offset` on. Return None if nothing compactable is left there."""
        self._created_paths = []
        segments = compactable_segments(source, self._rules)
        if not segments or segments[-1].next_offset <= start_offset:
            return None
        aborted = source.find_aborted(Offset(segments[0].base_offset), source.last_stable_offset)
        try:
            return self._run_pass(source, segments, aborted, start_offset)
        except BaseException:
            self.discard()
            raise

    def discard(self) -> None:
        """Delete the files of the last pass, because its commit was not published."""
        for path in self._created_paths:
            self._files.forget(path)
            with suppress(OSError):
                self._filesystem.remove(path)

    def _run_pass(
        self,
        source: CompactionSource,
        segments: Sequence[Segment],
        aborted: Sequence[AbortedTransaction],
        start_offset: int,
    ) -> CompactedPart:
        keys = self._take_keys(segments, AbortedRanges(aborted), start_offset)
        _logger.info("%s: %d keys from offset %d to %d", self._directory, len(keys), start_offset, keys.end_offset)
        batch_filter = BatchFilter(
            keys,
            AbortedRanges(aborted),
            source.last_batches,
            now_ms=self._rules.now_ms,
            delete_retention_ms=self._rules.delete_retention_ms,
        )
        pieces = [
            self._compact_segment(segment, batch_filter)
            for segment in segments
            if segment.base_offset < keys.end_offset
        ]
        groups = [group for group in self._group(pieces) if len(group) > 1 or group[0].is_changed]
        removed = sum(piece.records_removed for piece in pieces)
        if not groups:
            return CompactedPart(end_offset=keys.end_offset, change=None, records_removed=removed)
        change = self._finish(source.segments, groups)
        _logger.info("%s: wrote %d new segments and removed %d records", self._directory, len(groups), removed)
        return CompactedPart(end_offset=keys.end_offset, change=change, records_removed=removed)

    # --- collecting keys ------------------------------------------------------------------------------------------

    def _take_keys(self, segments: Sequence[Segment], aborted: AbortedRanges, start_offset: int) -> KeyOffsets:
        keys = KeyOffsets(start_offset, keys_max=self._rules.keys_max)
        for segment in segments:
            if segment.next_offset <= start_offset:
                continue
            for position, header in segment.headers_from(0):
                if header.next_offset <= start_offset:
                    continue
                if header.is_control or aborted.has(header) or not header.record_count:
                    keys.take(header, ())
                elif keys.has_room_for(header):
                    keys.take(header, self._read_records(segment, position, header).spans)
                else:
                    return keys
        return keys

    def _read_batch(self, segment: Segment, position: int, header: BatchHeader) -> bytes:
        batch = segment.read_batch(position, header)
        if not crc_is_valid(batch):
            raise DamageError(
                f"{segment.path}: the batch at byte {position} does not match its checksum",
                hint="run `exactlog log verify` for details; this pass changed nothing",
            )
        return batch

    def _read_records(self, segment: Segment, position: int, header: BatchHeader) -> StoredRecords:
        try:
            return index_records(self._read_batch(segment, position, header), header)
        except DecodeError as error:
            raise self._undecodable(segment, position, error) from error

    def _undecodable(self, segment: Segment, position: int, error: DecodeError) -> DamageError:
        return DamageError(
            f"{segment.path}: the batch at byte {position} cannot be read: {error}",
            hint="run `exactlog log verify --deep` for details; this pass changed nothing",
        )

    # --- filtering batches ----------------------------------------------------------------------------------------

    def _compact_segment(self, segment: Segment, batch_filter: BatchFilter) -> SegmentPiece:
        """Filter one segment. A temporary copy is created only when the first batch changes."""
        temporary_path = f"{self._directory}/{print_temporary_name(f'{segment.name}.compacted')}"
        self._created_paths.append(temporary_path)
        piece = SegmentPiece(self._filesystem, segment, temporary_path)
        for position, header in segment.headers_from(0):
            is_last = position + header.size_bytes == segment.size
            decision = self._decide(segment, position, header, batch_filter)
            match decision.fate:
                case Fate.AS_IS:
                    piece.keep(position, header)
                case Fate.WITH_RECORDS:
                    piece.replace(position, header, _with_records(header, decision), kept=len(decision.kept))
                case Fate.EMPTY:
                    piece.replace(position, header, empty_batch(header))
                case Fate.GONE if not is_last:
                    piece.replace(position, header, b"")
                case Fate.GONE:
                    piece.end_with_filler(position, header, None if is_filler(header) else filler_batch(header))
        piece.finish()
        return piece

    def _decide(self, segment: Segment, position: int, header: BatchHeader, batch_filter: BatchFilter) -> BatchDecision:
        is_end_of_transaction = False
        if header.is_control and header.record_count:
            try:
                is_end_of_transaction = decode_marker_batch(self._read_batch(segment, position, header)) is not None
            except DecodeError as error:
                raise self._undecodable(segment, position, error) from error
        return batch_filter.decide(
            header,
            lambda: self._read_records(segment, position, header),
            is_end_of_transaction=is_end_of_transaction,
        )

    # --- new segments -------------------------------------------------------------------------------------------

    def _group(self, pieces: Sequence[SegmentPiece]) -> Iterator[list[SegmentPiece]]:
        """Group adjacent pieces that fit into one segment."""
        group: list[SegmentPiece] = []
        size = 0
        for piece in pieces:
            fits = group and (
                size + piece.size <= self._rules.segment_bytes
                and piece.source.next_offset - group[0].source.base_offset <= _RELATIVE_OFFSET_MAX
            )
            if not fits:
                if group:
                    yield group
                group, size = [], 0
            group.append(piece)
            size += piece.size_within
        if group:
            yield group

    def _finish(self, segments: Sequence[Segment], groups: Sequence[Sequence[SegmentPiece]]) -> TableChange:
        """Make the new segments and their indexes durable under their final names, and return the change to commit."""
        crc, rewritten = 0, list[Rewriting]()
        for group in groups:
            segment, crc = self._make_segment(group, crc)
            rewritten.append(Rewriting([piece.source.in_table() for piece in group], segment))
        for path in self._temporary_paths(groups):
            self._filesystem.remove(path)
        leaving = {piece.source.name for group in groups for piece in group}
        new = [rewriting.added for rewriting in rewritten]
        kept = [segment for segment in segments if segment.name not in leaving]
        rebuild_aborted(sorted([*kept, *new], key=lambda segment: segment.base_offset), new)
        for segment in new:
            segment.seal_now()
        sync_names(self._filesystem, self._directory)
        return TableChange(rewritten=rewritten, data_crc=crc)

    def _temporary_paths(self, groups: Sequence[Sequence[SegmentPiece]]) -> list[str]:
        """Return the temporary files that remain after the new segments were renamed."""
        return [
            piece.temporary_path for group in groups for piece in group if self._filesystem.exists(piece.temporary_path)
        ]

    def _make_segment(self, group: Sequence[SegmentPiece], crc: int) -> tuple[Segment, int]:
        """Build one segment from a group of pieces. Return it with the running CRC-32C of the pass."""
        first, last = group[0].source, group[-1].source
        parsed = parse_segment_file_name(first.name)
        if parsed is None:
            raise InvariantError(f"{first.name!r} is not the name of a segment")
        name = print_segment_file_name(parsed.base, generation=parsed.generation + 1)
        path = f"{self._directory}/{name}"
        temporary_path = (
            group[0].temporary_path if len(group) == 1 else f"{self._directory}/{print_temporary_name(name)}"
        )
        if len(group) > 1:
            self._created_paths.append(temporary_path)
            self._join(group, temporary_path)
        sync_data(self._filesystem.open(temporary_path))
        self._files.forget(path)
        self._filesystem.rename(temporary_path, path)
        self._created_paths += [path]
        segment = self._files.named(self._directory, name, base_offset=first.base_offset)
        file = self._filesystem.open(path, read_only=True)
        for found in walk_batches(file, 0, file.size()):
            segment.on_appended((found.header,), found.position)
            crc = crc32c.crc32c(found.content, crc)
        if segment.size != file.size() or segment.next_offset != last.next_offset:
            raise InvariantError(
                f"{path}: the rewritten segment has {segment.size} bytes up to offset {segment.next_offset}, "
                "which does not match its source"
            )
        return segment, crc

    def _join(self, group: Sequence[SegmentPiece], path: str) -> None:
        file = self._filesystem.open(path, create=True)
        file.truncate(0)
        position = 0
        for piece in group:
            size = piece.size if piece is group[-1] else piece.size_within
            copy_bytes(piece.open(), file, size=size, position=position)
            position += size


def _with_records(header: BatchHeader, decision: BatchDecision) -> bytes:
    if decision.stored is None:
        raise InvariantError(f"the batch at offset {header.base_offset} must keep records that were not read")
    return keep_records(header, decision.stored.content, decision.kept, delete_horizon_ms=decision.delete_horizon_ms)
