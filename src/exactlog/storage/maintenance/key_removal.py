"""Searches a partition's files for the records of some keys, and rewrites the segments without them."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Final

from exactlog.core.deltalog.log_path import SegmentFileKind, parse_segment_file_name
from exactlog.core.group.key_filter import KeyFilter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, KafkaError
from exactlog.core.protocol.messages.delete_records import ErasureStatus, KeyErasure
from exactlog.core.record.batch_format import BatchHeader, decode_header
from exactlog.core.record.record_format import decode_records
from exactlog.core.topic_kinds import FORWARDED_ADVICE, SAMPLED_RECORDS, TopicKind, kind_among
from exactlog.storage.maintenance.pacing import Pause
from exactlog.storage.maintenance.redaction import ErasingPass
from exactlog.storage.maintenance.segment_rewriter import SegmentPiece
from exactlog.storage.segments.batch_scan import walk_batches
from exactlog.storage.segments.segment import Segment, SegmentFiles

_OTHER_WAYS: Final = {
    TopicKind.JOURNAL: f"use `exactlog journal erase`; {FORWARDED_ADVICE}",
    TopicKind.WAL: "delete its entries with Region.mark_deleted() and clean() of exactlog.wal",
}


class KeyRemoval(ErasingPass):
    """Applies a `KeyErasure` to one partition. It also raises `KafkaError` if a library owns the topic.

    Its memory does not grow with the number of records: it remembers only the segments to change.
    """

    def __init__(self, files: SegmentFiles, directory: str, topic: str, erasure: KeyErasure, *, pause: Pause) -> None:
        super().__init__(files, directory, pause=pause)
        self.filter = KeyFilter(erasure, pause=pause)
        self._topic = topic
        self._erasure = erasure

    def search(self, segments: Sequence[Segment], *, log_start: int) -> ErasureStatus:
        """Report the records, also those in the files of removed segments, which an interrupted erasure can leave."""
        self._require_plain_topic(segments)
        end_offset = self._erasure.end_offset
        for segment in segments:
            for position, header, batch in self._covered(segment):
                with self._decoding(segment, position):
                    self.filter.search(header, batch, log_start=log_start)
        for name in set(self._filesystem.list_names(self._directory)) - {segment.name for segment in segments}:
            parsed = parse_segment_file_name(name)
            if parsed and parsed.kind is SegmentFileKind.LOG and parsed.base < end_offset:
                # The file can be deleted at any moment, and may be the unfinished copy of a failed pass.
                with suppress(FileNotFoundError, DecodeError):
                    file = self._filesystem.open(f"{self._directory}/{name}", read_only=True)
                    for _, header, content in walk_batches(file, 0, file.size()):
                        self._pause()
                        if self.filter.covers(header):
                            self.filter.search(header, bytes(content), log_start=end_offset)
        return ErasureStatus(record_count=0, matches=self.filter.matches, has_originals=self.filter.has_originals)

    def scan(self, segments: Sequence[Segment]) -> int | None:
        self._require_plain_topic(segments)
        for segment in segments:
            for position, header, batch in self._covered(segment):
                with self._decoding(segment, position):
                    if self.filter.selects_any(header, batch):
                        self._changing.add(segment.base_offset)
                        break
        return max(self._changing, default=None)

    def _rewrite_batch(self, piece: SegmentPiece, position: int, header: BatchHeader) -> None:
        if self.filter.covers(header):
            batch = self._read_batch(piece.source, position, header)
            with self._decoding(piece.source, position):
                rest = self.filter.remove(header, batch)
            if rest is not batch:
                piece.replace(header, rest, kept=decode_header(rest).record_count)
                return
        piece.keep(position, header)

    def _covered(self, segment: Segment) -> Iterator[tuple[int, BatchHeader, bytes]]:
        start, end = self._erasure.start_offset, self._erasure.end_offset
        if max(start, segment.base_offset) >= min(end, segment.next_offset):
            return
        for position, header in segment.headers_from(segment.locate(start)[0] if start > segment.base_offset else 0):
            self._pause()
            if self.filter.covers(header):
                yield position, header, self._read_batch(segment, position, header)

    def _require_plain_topic(self, segments: Sequence[Segment]) -> None:
        """Reject a gap in the log of a journal or a WAL, whose readers would compute a wrong state from the rest."""
        if self._erasure.sources:
            return
        batches = ((segment, *each) for segment in segments for each in segment.headers_from(0))
        data = (self._read_batch(*each) for each in batches if each[2].record_count and not each[2].is_control)
        sample = islice((record for batch in data for record in decode_records(batch)), SAMPLED_RECORDS)
        if (kind := kind_among(self._topic, sample)) is not None:
            raise KafkaError(ErrorCode.POLICY_VIOLATION, f"the topic holds {kind.value}, so {_OTHER_WAYS[kind]}")
