"""Key compaction of one partition: sealed segments are rewritten with fewer records, as a new generation.

`core.log.compaction` decides which records to keep. This module reads the segments, writes and syncs the new ones, and
builds their indexes. The caller then publishes the delta commit that swaps them in. Until then the table is unchanged,
and recovery deletes the files that a crash left.

New segments are written under their final names, because a cluster replicates a temporary file only as a whole.

A segment that loses no record is not rewritten. Adjacent small segments are merged, up to `segment.bytes`. The last
batch of each new segment is always kept, as an empty filler batch without a producer if necessary, so that the segment
really ends at its recorded end offset.
"""

import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, Self

from msgspec import Struct

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.compaction import (
    AbortedRanges,
    BatchDecision,
    BatchFilter,
    Fate,
    KeyOffsets,
    last_of_producers,
)
from exactlog.core.log.producer_state import ProducerEntry
from exactlog.core.log.retention import segment_limits
from exactlog.core.model.errors import DecodeError, InvariantError
from exactlog.core.model.ids import Offset
from exactlog.core.model.limits import COMPACTION_KEYS_MAX
from exactlog.core.record.batch_format import DELETE_HORIZON_BIT, BatchHeader
from exactlog.core.record.batch_rewriting import empty_batch, filler_batch, is_filler, keep_records
from exactlog.core.record.control_record_format import decode_marker_batch
from exactlog.core.record.record_format import open_records
from exactlog.core.record.record_scan import RecordCursor
from exactlog.storage.maintenance.pacing import Pause, no_pause
from exactlog.storage.maintenance.rewrite_pass import RewritePass
from exactlog.storage.maintenance.segment_rewriter import SegmentPiece
from exactlog.storage.partition.committed_log import CommittedLog
from exactlog.storage.partition.pending_versions import TableChange
from exactlog.storage.segments.aborted_transactions import find_aborted
from exactlog.storage.segments.segment import Segment, SegmentFiles

_logger = logging.getLogger(__name__)

_RELATIVE_OFFSET_MAX: Final = 2**31 - 1  # the largest relative offset in an index row


class CompactionRules(Struct, frozen=True, kw_only=True):
    """The settings of a compaction.

    Attributes:
        now_ms: the current time.
        written_ms: the times that replace wrong timestamps, by segment name.
        delete_retention_ms: `delete.retention.ms`.
        min_lag_ms: `min.compaction.lag.ms`.
        segment_bytes: the maximum size of a merged segment.
        span_ms: the longest time that a merged segment may cover, so that retention can still delete its records.
        keys_max: the maximum number of keys held in memory per pass.
    """

    now_ms: int
    delete_retention_ms: int
    min_lag_ms: int
    segment_bytes: int
    span_ms: int | None = None
    keys_max: int = COMPACTION_KEYS_MAX
    written_ms: Mapping[str, int] = {}

    @classmethod
    def of(cls, config: TopicConfig, *, now_ms: int, keys_max: int) -> Self:
        """Take the settings from a topic's configuration."""
        limits = segment_limits(config)
        return cls(
            now_ms=now_ms,
            delete_retention_ms=config.delete_retention_ms,
            min_lag_ms=config.min_compaction_lag_ms,
            segment_bytes=limits.bytes_max,
            span_ms=limits.retention.span_ms,
            keys_max=keys_max,
        )


class CompactedPart(Struct, frozen=True, kw_only=True):
    """The result of one pass.

    Attributes:
        end_offset: the end of the range whose keys this pass collected. The next pass starts there.
        change: the change to commit, or None if the pass changed nothing.
        records_removed: the number of records removed.
        horizon_ms: the latest delete horizon of the tombstones and markers that remain, or None if there is none.
    """

    end_offset: Offset
    change: TableChange | None
    records_removed: int
    horizon_ms: int | None


class CompactionSource(Struct, frozen=True, kw_only=True):
    """A snapshot of the partition to compact. Another thread can read it while the partition changes.

    Attributes:
        segments: the committed segments in offset order.
        sealed_count: how many of them receive no more appends.
        last_stable_offset: the first offset of an open transaction, or the end offset.
        producers: the known producers.
    """

    segments: Sequence[Segment]
    sealed_count: int
    last_stable_offset: Offset
    producers: Sequence[ProducerEntry]

    @classmethod
    def of(cls, committed: CommittedLog) -> Self:
        """Take a snapshot. Call this on the thread that owns the partition."""
        return cls(
            segments=[segment.snapshot() for segment in committed.segments],
            sealed_count=committed.sealed_count,
            last_stable_offset=committed.last_stable_offset,
            producers=committed.producers.snapshot(),
        )


def compactable_segments(
    sealed: Sequence[Segment], rules: CompactionRules, *, last_stable_offset: int
) -> list[Segment]:
    """Return the leading sealed segments that are old enough and below the last stable offset.

    This follows `cleanableOffsets` in Apache Kafka, but takes only whole segments.
    """
    found: list[Segment] = []
    for segment in sealed:
        newest_ms = rules.written_ms.get(segment.name, segment.max_timestamp)
        is_too_young = rules.min_lag_ms > 0 and newest_ms > rules.now_ms - rules.min_lag_ms
        if segment.next_offset > last_stable_offset or is_too_young:
            break
        found.append(segment)
    return found


class Compaction(RewritePass):
    """Compacts one partition in passes. Its methods block.

    They raise `DamageError` for corrupt data and `OSError` for I/O errors. In both cases they first try to delete the
    files that the pass created.

    Args:
        files: reads the partition's files and creates its `Segment` objects.
        directory: the partition's directory.
        rules: the compaction settings.
        pause: called often, so that a pass can share the process with a serving broker.
    """

    def __init__(self, files: SegmentFiles, directory: str, rules: CompactionRules, *, pause: Pause = no_pause) -> None:
        super().__init__(files, directory, pause=pause)
        self._rules = rules
        self._horizon_ms: int | None = None

    def run_pass(self, source: CompactionSource, start_offset: int) -> CompactedPart | None:
        """Compact using the keys from `start_offset` on. Return None if nothing compactable is left there.

        No key may occur twice below `start_offset`.
        """
        self._new_names, self._horizon_ms = [], None
        sealed, stable_offset = source.segments[: source.sealed_count], source.last_stable_offset
        segments = compactable_segments(sealed, self._rules, last_stable_offset=stable_offset)
        if not segments or segments[-1].next_offset <= start_offset:
            return None
        aborted = find_aborted(source.segments, Offset(segments[0].base_offset), Offset(segments[-1].next_offset))
        try:
            return self._run_pass(source, segments, aborted, start_offset)
        except BaseException:
            self.discard()
            raise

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
            last_of_producers(source.producers),
            now_ms=self._rules.now_ms,
            delete_retention_ms=self._rules.delete_retention_ms,
            log_end_offset=source.segments[-1].next_offset,
            pause=self._pause,
        )
        pieces = [
            self._compact_segment(segment, batch_filter)
            for segment in segments
            if segment.base_offset < keys.end_offset
        ]
        groups = [group for group in self._group(pieces) if len(group) > 1 or group[0].is_changed]
        removed = sum(piece.records_removed for piece in pieces)
        change = None
        if groups:
            end = batch_filter.removed_tombstones_end
            change = self._finish(source.segments, groups, has_aborted=bool(aborted), removed_tombstones_end=end)
            _logger.info("%s: wrote %d new segments and removed %d records", self._directory, len(groups), removed)
        return CompactedPart(
            end_offset=keys.end_offset, change=change, records_removed=removed, horizon_ms=self._horizon_ms
        )

    # --- collecting keys ------------------------------------------------------------------------------------------

    def _take_keys(self, segments: Sequence[Segment], aborted: AbortedRanges, start_offset: int) -> KeyOffsets:
        keys = KeyOffsets(start_offset, keys_max=self._rules.keys_max)
        for segment in segments:
            if segment.next_offset <= start_offset:
                continue
            for position, header in segment.headers_from(0):
                self._pause()
                if header.next_offset <= start_offset:
                    continue
                if header.is_control or aborted.has(header) or not header.record_count:
                    keys.take(header, None)
                elif keys.has_room_for(header):
                    try:
                        keys.take(header, self._read_records(segment, position, header), pause=self._pause)
                    except DecodeError as error:
                        raise self._undecodable(segment, position, error) from error
                else:
                    return keys
        return keys

    def _read_records(self, segment: Segment, position: int, header: BatchHeader) -> RecordCursor:
        return open_records(self._read_batch(segment, position, header), header)

    # --- filtering batches ----------------------------------------------------------------------------------------

    def _compact_segment(self, segment: Segment, batch_filter: BatchFilter) -> SegmentPiece:
        """Filter one segment. A copy is created only when the first batch changes."""
        piece = self._new_piece(segment)
        for position, header in segment.headers_from(0):
            self._pause()
            is_last = position + header.size_bytes == segment.size
            decision = self._decide(segment, position, header, batch_filter)
            self._note_horizon(header, decision)
            match decision.fate:
                case Fate.AS_IS:
                    piece.keep(position, header)
                case Fate.WITH_RECORDS:
                    self._keep_records(piece, header, decision)
                case Fate.EMPTY:
                    piece.replace(header, empty_batch(header))
                case Fate.GONE if not is_last:
                    piece.replace(header, b"")
                case Fate.GONE:
                    piece.end_with_filler(position, header, None if is_filler(header) else filler_batch(header))
        piece.finish()
        return piece

    def _decide(self, segment: Segment, position: int, header: BatchHeader, batch_filter: BatchFilter) -> BatchDecision:
        try:
            has_marker = header.is_control and header.record_count
            marker = decode_marker_batch(self._read_batch(segment, position, header)) if has_marker else None
            return batch_filter.decide(
                header, lambda: self._read_records(segment, position, header), is_end_of_transaction=marker is not None
            )
        except DecodeError as error:
            raise self._undecodable(segment, position, error) from error

    def _keep_records(self, piece: SegmentPiece, header: BatchHeader, decision: BatchDecision) -> None:
        if decision.kept is None:
            raise InvariantError(f"the batch at offset {header.base_offset} must keep records that were not read")
        batch = keep_records(header, decision.kept, delete_horizon_ms=decision.delete_horizon_ms, pause=self._pause)
        piece.replace(header, batch, kept=decision.kept.count)

    def _note_horizon(self, header: BatchHeader, decision: BatchDecision) -> None:
        horizon_ms = decision.delete_horizon_ms
        is_kept = decision.fate in (Fate.AS_IS, Fate.WITH_RECORDS)
        if is_kept and header.attributes & DELETE_HORIZON_BIT and header.base_timestamp > self._rules.now_ms:
            horizon_ms = header.base_timestamp
        if horizon_ms is not None:
            self._horizon_ms = max(horizon_ms, self._horizon_ms or horizon_ms)

    # --- new segments -------------------------------------------------------------------------------------------

    def _group(self, pieces: Sequence[SegmentPiece]) -> Iterator[list[SegmentPiece]]:
        """Group adjacent pieces that fit into one segment."""
        group: list[SegmentPiece] = []
        size = 0
        for piece in pieces:
            fits = group and (
                size + piece.size <= self._rules.segment_bytes
                and piece.source.next_offset - group[0].source.base_offset <= _RELATIVE_OFFSET_MAX
                and self._is_within_span(group[0].source, piece.source)
            )
            if not fits:
                if group:
                    yield group
                group, size = [], 0
            group.append(piece)
            size += piece.size_within
        if group:
            yield group

    def _is_within_span(self, first: Segment, last: Segment) -> bool:
        span_ms = self._rules.span_ms
        return span_ms is None or last.max_timestamp - next(first.headers_from(0))[1].max_timestamp <= span_ms
