"""Finds records by timestamp in a partition's segments.

The lookups are `Steps`, because a batch can be large and a segment can have many batches between two index rows. The
offset range is fixed when a lookup starts. A segment that is removed meanwhile stays readable until its file is
deleted; after that, the lookup raises `OSError`.

A batch that lacks its largest timestamp (`BatchHeader.lacks_max_timestamp`) is not in the time index. A segment with
such batches is therefore searched from its start, and their records are read.

The time index has a row only where the largest timestamp rises. So a lookup still reads every header of a run of
batches that do not raise it, such as a backfill, if the result may be in that run or just after it.
"""

from collections.abc import Sequence
from itertools import islice
from typing import Final

from msgspec import Struct

from exactlog.core.model.ids import NO_TIMESTAMP
from exactlog.core.model.steps import Steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, BatchHeader
from exactlog.core.record.record_format import SLICE_BYTES, decompress_in_steps
from exactlog.core.record.record_scan import RecordCursor
from exactlog.storage.segments.segment import Segment

HEADERS_PER_STEP: Final = 200
"""A write takes many turns of the event loop, and waits for one step of every search in each."""


class FoundRecord(Struct, frozen=True):
    """The result of a lookup by timestamp."""

    offset: int
    timestamp_ms: int
    leader_epoch: int


def find_by_time(
    segments: Sequence[Segment], timestamp_ms: int, *, start_offset: int, end_offset: int
) -> Steps[FoundRecord | None]:
    """Find the first data record in the offset range with a timestamp at or after `timestamp_ms`."""
    for segment in _overlapping(segments, start_offset, end_offset):
        if segment.lacks_timestamps():
            position = _start_position(segment, start_offset)
        elif timestamp_ms <= segment.data_max_timestamp:
            position = max(_start_position(segment, start_offset), segment.position_before_time(timestamp_ms))
        else:
            continue
        while batch := (yield from _next_batch(segment, position, timestamp_ms, start_offset, end_offset)):
            position, header = batch
            found = yield from _search_batch(segment, position, header, timestamp_ms, start_offset, wants_latest=False)
            if found is not None:
                return found if found.offset < end_offset else None
            position += header.size_bytes
            yield None
    return None


def find_latest_in_time(
    segments: Sequence[Segment], *, start_offset: int, end_offset: int
) -> Steps[FoundRecord | None]:
    """Find the first record in the offset range that has the greatest timestamp (KIP-734)."""
    segments = _overlapping(segments, start_offset, end_offset)
    latest: int = NO_TIMESTAMP
    for segment in sorted(segments, key=lambda segment: segment.max_timestamp, reverse=True):
        if segment.lacks_timestamps():
            position = _start_position(segment, start_offset)
        elif segment.data_max_timestamp > latest:
            indexed, position = segment.latest_indexed_time(start_offset=start_offset, end_offset=end_offset)
            latest = max(latest, indexed)
        else:
            continue
        while batch := (yield from _next_batch(segment, position, latest + 1, start_offset, end_offset)):
            position, header = batch
            if header.base_offset >= start_offset and not header.lacks_max_timestamp:
                latest = header.max_timestamp
            elif found := (
                yield from _search_batch(segment, position, header, latest + 1, start_offset, wants_latest=True)
            ):
                latest = found.timestamp_ms
            position += header.size_bytes
            yield None
    if latest < 0:
        return None
    return (yield from find_by_time(segments, latest, start_offset=start_offset, end_offset=end_offset))


def _overlapping(segments: Sequence[Segment], start_offset: int, end_offset: int) -> list[Segment]:
    return [each for each in segments if max(each.base_offset, start_offset) < min(each.next_offset, end_offset)]


def _start_position(segment: Segment, start_offset: int) -> int:
    return segment.locate(start_offset)[0] if start_offset > segment.base_offset else 0


def _next_batch(
    segment: Segment, position: int, timestamp_ms: int, start_offset: int, end_offset: int
) -> Steps[tuple[int, BatchHeader] | None]:
    """Find the next data batch in the offset range that may have a record at or after the timestamp."""
    if timestamp_ms > segment.data_max_timestamp and not segment.lacks_timestamps():
        return None
    while position < segment.size:
        # Each step starts a new scan, because the file cache may close the segment's file during a pause.
        for at, header in islice(segment.headers_from(position), HEADERS_PER_STEP):
            if header.base_offset >= end_offset:
                return None
            is_data = header.record_count and not header.is_control and header.last_offset >= start_offset
            if is_data and (header.max_timestamp >= timestamp_ms or header.lacks_max_timestamp):
                return at, header
            position = at + header.size_bytes
        yield None
    return None


def _search_batch(
    segment: Segment, position: int, header: BatchHeader, timestamp_ms: int, start_offset: int, *, wants_latest: bool
) -> Steps[FoundRecord | None]:
    """Find the batch's first record at or after the timestamp and the offset, or the latest such record."""
    stored = memoryview(segment.read_batch(position, header))[BATCH_OVERHEAD:]
    cursor = RecordCursor((yield from decompress_in_steps(header.compression, stored)), 0, header.record_count)
    # With LogAppendTime, every record has the header's timestamp, whatever its delta says.
    if header.is_log_append_time and header.max_timestamp < timestamp_ms:
        return None
    delta_min = -(2**63) if header.is_log_append_time else timestamp_ms - header.base_timestamp
    found, pause_at = None, SLICE_BYTES
    while (is_match := cursor.seek_time(delta_min, start_offset - header.base_offset, SLICE_BYTES)) is not False:
        if is_match:
            time = header.max_timestamp if header.is_log_append_time else header.base_timestamp + cursor.timestamp_delta
            found = FoundRecord(header.base_offset + cursor.offset_delta, time, header.leader_epoch)
            if header.is_log_append_time or not wants_latest:
                break
            delta_min = cursor.timestamp_delta + 1
        if cursor.position >= pause_at:
            pause_at = cursor.position + SLICE_BYTES
            yield None
    return found
