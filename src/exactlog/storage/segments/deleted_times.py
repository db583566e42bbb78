"""Finds the greatest timestamp of the records that are about to be deleted, for `core.deltalog.deleted_times`.

The result is always the timestamp of a real record. A segment's own maximum would not do, because it includes markers
and the records that stay. A read of exactly the range that a trim has kept would then fail.

This runs on the event loop, so its work is bounded. The time index gives the maximum up to its last row, and the
headers after that row give the rest. That is a long run in a backfill, of which only the end is read. The result is too
low only if the index misses a greater timestamp: one that its header lacks, or one in the unread part of such a run
that was written after a restart and is below an earlier marker's.
"""

import logging
from collections.abc import Iterable, Iterator
from typing import Final

from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.record.record_format import decode_records
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.segments.segment import Segment

_logger = logging.getLogger(__name__)

_SCANNED_OFFSETS_MAX: Final = 20_000


def greatest_timestamp(segments: Iterable[Segment], end_offset: int) -> int:
    """Return the greatest timestamp of the segments' records below an offset, or 0 if there is none."""
    greatest = 0
    for segment in sorted(segments, key=lambda segment: segment.max_timestamp, reverse=True):
        try:
            if segment.base_offset < min(end_offset, segment.next_offset) and _may_exceed(segment, greatest):
                for timestamp in _candidates(segment, min(end_offset, segment.next_offset)):
                    greatest = max(greatest, timestamp)
                    if not _may_exceed(segment, greatest):
                        break
        except (DamageError, DecodeError, OSError) as error:  # a corrupt segment must stay deletable
            raise_if_interrupt(error)
            _logger.warning("%s: reads by time may not notice that its records are deleted: %s", segment.path, error)
    return greatest


def _may_exceed(segment: Segment, timestamp_ms: int) -> bool:
    return segment.data_max_timestamp > timestamp_ms or segment.lacks_timestamps()


def _candidates(segment: Segment, end_offset: int) -> Iterator[int]:
    indexed, start = segment.latest_indexed_time(start_offset=segment.base_offset, end_offset=end_offset)
    yield indexed
    if end_offset - _SCANNED_OFFSETS_MAX > segment.base_offset:
        start = max(start, segment.locate(end_offset - _SCANNED_OFFSETS_MAX)[0])
    for position, header in segment.headers_from(start):
        if header.base_offset >= end_offset:
            return
        if header.is_control or not header.record_count:
            continue
        if header.next_offset > end_offset or (header.lacks_max_timestamp and header.next_offset == end_offset):
            records = decode_records(segment.read_batch(position, header))
            yield from (record.timestamp_ms for record in records if record.offset < end_offset)
        else:
            yield header.base_timestamp if header.lacks_max_timestamp else header.max_timestamp
