"""Rewrites the segments that hold erased records. Every batch keeps its offsets.

`core.journal.erasure` decides what remains of an event journal's record. As after a compaction, the caller publishes
the version that swaps the new segments in.
"""

from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

from exactlog.core.codec.compression import Compression
from exactlog.core.deltalog.table_segments import next_generation
from exactlog.core.journal.erasure import Erasure
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.batch_rewriting import KeptRecords, keep_records
from exactlog.core.record.record_encoding import encode_record
from exactlog.core.record.record_format import Record, decode_records
from exactlog.storage.maintenance.pacing import Pause
from exactlog.storage.maintenance.rewrite_pass import RewritePass
from exactlog.storage.maintenance.segment_rewriter import SegmentPiece
from exactlog.storage.partition.pending_versions import TableChange
from exactlog.storage.segments.segment import Segment, SegmentFiles

_SEARCHED_KEYS_MAX: Final = 32
"""With more keys, decoding a batch is cheaper than searching its bytes for each."""


class ErasingPass(RewritePass, ABC):
    """Erases in one partition: `scan`, then `rewrite`. Both block, and raise `DamageError` and `OSError`."""

    def __init__(self, files: SegmentFiles, directory: str, *, pause: Pause) -> None:
        super().__init__(files, directory, pause=pause)
        self._changing: set[int] = set()  # the base offsets of the segments to rewrite

    @abstractmethod
    def scan(self, segments: Sequence[Segment]) -> int | None:
        """Find the records to change. Return the base offset of the last segment that has any, or None."""

    def rewrite(self, segments: Sequence[Segment]) -> TableChange | None:
        """Write the new segments, and return the change to commit. Those that `scan` found must be sealed by now."""
        try:
            pieces = [self._rewrite_segment(segment) for segment in segments if segment.base_offset in self._changing]
            has_aborted = any(len(piece.source.aborted) for piece in pieces)
            return self._finish(segments, [[piece] for piece in pieces], has_aborted=has_aborted) if pieces else None
        except BaseException:
            self.discard()
            raise

    @abstractmethod
    def _rewrite_batch(self, piece: SegmentPiece, position: int, header: BatchHeader) -> None:
        """Keep or replace the next batch of a segment."""

    def _rewrite_segment(self, segment: Segment) -> SegmentPiece:
        piece = self._new_piece(segment)
        for position, header in segment.headers_from(0):
            self._pause()
            self._rewrite_batch(piece, position, header)
        piece.finish()
        return piece

    def _next_name(self, segment: Segment) -> str:
        return next_generation(segment.name, keeps_records=True)

    @contextmanager
    def _decoding(self, segment: Segment, position: int) -> Iterator[None]:
        try:
            yield
        except DecodeError as error:
            raise self._undecodable(segment, position, error) from error


class Redaction(ErasingPass):
    """Applies the erasures of event journals. Every record keeps its offset.

    Attributes:
        counts: the number of records that each erasure changes. `scan` sets it.
    """

    def __init__(self, files: SegmentFiles, directory: str, erasures: Iterable[Erasure], *, pause: Pause) -> None:
        super().__init__(files, directory, pause=pause)
        self.counts = dict.fromkeys(erasures, 0)
        by_key: defaultdict[bytes | None, list[Erasure]] = defaultdict(list)
        for erasure in self.counts:
            by_key[erasure.key].append(erasure)
        self._by_key: Mapping[bytes | None, Sequence[Erasure]] = dict(by_key)
        self._changing_batches: set[int] = set()

    def scan(self, segments: Sequence[Segment]) -> int | None:
        end_offset = max(erasure.end_offset for erasure in self.counts)
        found = []
        for segment in segments:
            for position, header in segment.headers_from(0):
                self._pause()
                if header.base_offset >= end_offset:
                    break
                if not header.is_control and self._see(segment, position, header):
                    found.append((segment, position, header))
        for segment, position, header in found:
            self._pause()
            for record in self._decode(segment, position, header, self._read_batch(segment, position, header)):
                for erasure in self._by_key.get(record.key, ()):
                    if erasure.redact(record) is not record:
                        self.counts[erasure] += 1
                        self._changing.add(segment.base_offset)
                        self._changing_batches.add(header.base_offset)
        return max(self._changing, default=None)

    def _see(self, segment: Segment, position: int, header: BatchHeader) -> bool:
        """Show the erasures their records in a batch, and return whether there are any."""
        batch = self._read_batch(segment, position, header)
        is_searchable = header.compression is Compression.NONE and len(self.counts) <= _SEARCHED_KEYS_MAX
        if is_searchable and not any(erasure.key in batch for erasure in self.counts):
            return False
        records = [record for record in self._decode(segment, position, header, batch) if record.key in self._by_key]
        for record in records:
            for erasure in self._by_key[record.key]:
                erasure.see(record, is_transactional=header.is_transactional)
        return bool(records)

    def _decode(self, segment: Segment, position: int, header: BatchHeader, batch: bytes) -> list[Record]:
        with self._decoding(segment, position):
            return list(decode_records(batch, header=header))

    def _rewrite_batch(self, piece: SegmentPiece, position: int, header: BatchHeader) -> None:
        if header.base_offset in self._changing_batches:
            piece.replace(header, self._redact_batch(piece.source, position, header), kept=header.record_count)
        else:
            piece.keep(position, header)

    def _redact_batch(self, segment: Segment, position: int, header: BatchHeader) -> bytes:
        encoded = []
        for original in self._decode(segment, position, header, self._read_batch(segment, position, header)):
            self._pause()
            record = original
            for erasure in self._by_key.get(record.key, ()):
                record = erasure.redact(record)
            deltas = record.offset - header.base_offset, record.timestamp_ms - header.base_timestamp
            encoded.append(encode_record(*deltas, record.key, record.value, record.headers))
        return keep_records(header, KeptRecords(b"".join(encoded), header.record_count), delete_horizon_ms=None)
