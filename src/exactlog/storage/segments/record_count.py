"""Counts the records of an offset range from its batch headers, in `Steps`, because the range can be long."""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import partial
from itertools import islice
from operator import attrgetter

from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.record_format import decode_records
from exactlog.storage.segments.segment import Segment
from exactlog.storage.segments.time_lookup import HEADERS_PER_STEP


def count_records(segments: Sequence[Segment], offsets: range, aborted: Iterable[AbortedTransaction]) -> Steps[int]:
    """Count the records in a range, without markers and those of `aborted`, which is ordered by first offset.

    Raises:
        DamageError, DecodeError, OSError: a segment cannot be read.
    """
    by_producer: defaultdict[int, list[AbortedTransaction]] = defaultdict(list)
    for transaction in aborted:
        by_producer[transaction.producer_id].append(transaction)
    count = 0
    for segment in list(segments):
        if max(segment.base_offset, offsets.start) >= min(segment.next_offset, offsets.stop):
            continue
        position = segment.locate(offsets.start)[0] if offsets.start > segment.base_offset else 0
        while position < segment.size:
            # Each step starts a new scan, because the file cache may close the segment's file during a pause.
            for at, header in list(islice(segment.headers_from(position), HEADERS_PER_STEP)):
                if header.base_offset >= offsets.stop:
                    return count
                if not header.is_control and not _is_aborted(header, by_producer.get(header.producer_id, ())):
                    count += yield from _count_in_batch(segment, at, header, offsets)
                position = at + header.size_bytes
            yield None
    return count


def _is_aborted(header: BatchHeader, of_producer: Sequence[AbortedTransaction]) -> bool:
    begun = bisect_right(of_producer, header.base_offset, key=attrgetter("first_offset"))
    return header.is_transactional and begun > 0 and header.base_offset <= of_producer[begun - 1].last_offset


def _count_in_batch(segment: Segment, position: int, header: BatchHeader, offsets: range) -> Steps[int]:
    """Decode a batch only if the range cuts it and compaction has left gaps in it."""
    span = header.next_offset - header.base_offset
    covered = min(header.next_offset, offsets.stop) - max(header.base_offset, offsets.start)
    if covered == span:
        return header.record_count
    if header.record_count == span:
        return covered
    count: int = yield partial(_count_decoded, segment.read_batch(position, header), offsets)
    return count


def _count_decoded(batch: bytes, offsets: range) -> int:
    return sum(record.offset in offsets for record in decode_records(batch))
