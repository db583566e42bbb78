"""Lookups of batches by offset across a partition's segments."""

from bisect import bisect_right
from collections.abc import Sequence

from exactlog.core.model.errors import DamageError
from exactlog.core.record.batch_format import decode_header, intact_batches
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.segments.segment import Segment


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
    if offset >= end_offset or (bytes_max <= 0 and not at_least_one_batch):
        return b""
    index = segment_of(segments, offset)
    if offset >= segments[index].next_offset:  # the offset is in a gap left by compaction
        index += 1
    if segments[index].is_rewritten:
        index, offset = _skip_empty_batches(segments, index, offset, end_offset)
    segment = segments[index]
    end_position = segment.size if end_offset >= segment.next_offset else segment.locate(end_offset)[0]
    return segment.read(offset, bytes_max=bytes_max, end_position=end_position, at_least_one_batch=at_least_one_batch)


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


def end_of_batch(segments: Sequence[Segment], offset: int) -> int:
    """Return the offset after the batch that holds an offset below the log's end, or after the next batch in a gap."""
    index = segment_of(segments, offset)
    if offset >= segments[index].next_offset:
        index += 1
    return segments[index].locate(offset)[1].next_offset


def end_of_batches(segments: Sequence[Segment], offset: int, content: Buffer) -> int:
    """Return the offset that follows `content`, which `read_batches` has just returned for `offset`."""
    if not len(content):
        return offset
    first_offset = decode_header(content).base_offset
    segment = segments[segment_of(segments, first_offset)]
    return segment.offset_at(segment.locate(first_offset)[0] + len(content))


def verify_batches(segments: Sequence[Segment], offset: int, content: Buffer, *, count_max: int) -> tuple[Buffer, int]:
    """Return the intact start of `content`, which `read_batches` has just returned for `offset`, and its batch count.

    Raises:
        DamageError: the first batch is corrupt.
    """
    if not len(content) or count_max <= 0:
        return b"", 0
    segment = segments[segment_of(segments, offset)]
    has_gaps = segment.is_rewritten or not segment.base_offset <= offset < segment.next_offset
    offsets = range(offset, (segments[-1] if has_gaps else segment).next_offset)
    size, count = intact_batches(content, offsets=offsets, has_gaps=has_gaps, count_max=count_max)
    if not count:
        raise DamageError(
            f"{segment.directory}: the batch at offset {offset} is corrupt",
            hint="run `exactlog log verify` on the partition's directory",
        )
    return content if size == len(content) else memoryview(content)[:size], count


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
