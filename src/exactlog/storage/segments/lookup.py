"""Lookups across a partition's segments: batches by offset, and offsets by timestamp."""

from bisect import bisect_right
from collections.abc import Sequence

from msgspec import Struct

from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.record_format import decode_records
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.segments.segment import Segment


class FoundRecord(Struct, frozen=True):
    """The result of a lookup by timestamp."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


def segment_of(segments: Sequence[Segment], offset: int) -> int:
    """Return the index of the last segment that starts at or before an offset."""
    return max(0, bisect_right(segments, offset, key=_base_offset) - 1)


def read_batches(
    segments: Sequence[Segment], offset: int, *, end_offset: int, bytes_max: int, at_least_one_batch: bool
) -> Buffer:
    """Read whole batches from one segment, starting with the batch that holds `offset`, up to `bytes_max`.

    Leading batches that compaction has emptied are skipped unless nothing else is left, because some clients never
    advance past a response without records.

    Args:
        end_offset: the exclusive end, which must be a batch boundary.
        at_least_one_batch: return the first batch even if it exceeds `bytes_max`.

    Raises:
        DamageError: the segment is corrupt.
        OSError: the segment could not be read.
    """
    if offset >= end_offset:
        return b""
    index = segment_of(segments, offset)
    if offset >= segments[index].next_offset:  # the offset is in a gap left by compaction
        index += 1
    if segments[index].is_rewritten:
        index, offset = _skip_empty_batches(segments, index, offset, end_offset)
    segment = segments[index]
    end_position = segment.size if end_offset >= segment.next_offset else segment.locate(end_offset)[0]
    return segment.read(offset, bytes_max=bytes_max, end_position=end_position, at_least_one_batch=at_least_one_batch)


def find_by_time(
    segments: Sequence[Segment], timestamp_ms: int, *, start_offset: int, end_offset: int
) -> FoundRecord | None:
    """Return the first data record in the offset range with a timestamp at or after `timestamp_ms`."""
    for segment in segments:
        for position, header in segment.first_at_or_after(timestamp_ms):
            if header.base_offset >= end_offset:
                return None
            if header.is_control or header.last_offset < start_offset:
                continue
            for record in decode_records(segment.read_batch(position, header)):
                if record.timestamp_ms >= timestamp_ms and start_offset <= record.offset < end_offset:
                    return FoundRecord(record.offset, record.timestamp_ms, header.leader_epoch)
    return None


def find_latest_in_time(segments: Sequence[Segment], *, start_offset: int, end_offset: int) -> FoundRecord | None:
    """Return the first record in the offset range that has the greatest timestamp (KIP-734)."""
    if start_offset >= end_offset:
        return None
    latest: int = NO_TIMESTAMP
    for segment in sorted(segments, key=lambda segment: segment.max_timestamp, reverse=True):
        if segment.max_timestamp <= latest:
            break
        if segment.base_offset < end_offset and segment.next_offset > start_offset:
            latest = max(latest, segment.latest_time(start_offset=start_offset, end_offset=end_offset))
    if latest < 0:
        return None
    return find_by_time(segments, latest, start_offset=start_offset, end_offset=end_offset)


def bytes_between(segments: Sequence[Segment], start_offset: int, end_offset: int) -> int:
    """Return the size of the batches from the one that holds `start_offset` up to `end_offset`.

    Raises:
        DamageError, OSError: as for `read_batches`.
    """
    size = 0
    for segment in segments if start_offset < end_offset else ():
        if segment.next_offset <= start_offset or segment.base_offset >= end_offset:
            continue
        end = segment.size if end_offset >= segment.next_offset else segment.locate(end_offset)[0]
        start = segment.locate(start_offset)[0] if start_offset > segment.base_offset else 0
        size += end - start
    return size


def end_of_batches(segments: Sequence[Segment], offset: int, content: Buffer) -> int:
    """Return the offset that follows `content`, which `read_batches` has just returned for `offset`."""
    if not len(content):
        return offset
    first_offset = decode_header(content).base_offset
    segment = segments[segment_of(segments, first_offset)]
    return segment.offset_at(segment.locate(first_offset)[0] + len(content))


def _skip_empty_batches(segments: Sequence[Segment], index: int, offset: int, end_offset: int) -> tuple[int, int]:
    """Return the segment index and offset of the next batch with records, or the arguments if there is none."""
    for number in range(index, len(segments)):
        segment = segments[number]
        start = max(offset, segment.base_offset)
        if start >= end_offset:
            break
        if not segment.is_rewritten:
            return number, start
        for _, header in segment.headers_from(segment.locate(start)[0]):
            if header.base_offset >= end_offset:
                return index, offset
            if header.record_count:
                return number, max(start, header.base_offset)
    return index, offset


def _base_offset(segment: Segment) -> int:
    return segment.base_offset
