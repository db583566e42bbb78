"""Lookups in a segment with gaps, a trimmed start and batches of every size: their results, and the headers read."""

from contextlib import contextmanager
from unittest.mock import patch

from hypothesis import example, given
from hypothesis import strategies as st

from exactlog.core.model.steps import run_steps
from exactlog.core.record.batch_format import BATCH_OVERHEAD, decode_header
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.segments import segment as segment_module
from exactlog.storage.segments.segment import SegmentFiles
from exactlog.storage.segments.time_lookup import find_by_time, find_latest_in_time
from tests.support.partitions import batch_of

INTERVAL_BYTES = 200
HEADERS_PER_LOOKUP = INTERVAL_BYTES // BATCH_OVERHEAD + 3
"""The check of an index row, one interval, and the batch after a gap."""
BATCH_COUNT = 150

SIZES = st.one_of(st.integers(0, 2 * INTERVAL_BYTES), st.integers(0, 20 * INTERVAL_BYTES))
PATTERNS = st.lists(st.tuples(SIZES, st.integers(0, 3)), min_size=1, max_size=8)
"""The size of a batch's value and the gap before it. A segment repeats the pattern."""
NUMBERS = st.integers(0, BATCH_COUNT - 1)


def build_segment(pattern, times, *, is_sealed):
    """Return a segment with one record in each batch, and the offsets of those records."""
    disk = MemoryFilesystem()
    disk.make_directories("/log")
    files = SegmentFiles(disk, OpenFiles(disk, files_max=4), index_interval_bytes=INTERVAL_BYTES)
    segment = files.new("/log", base_offset=0)
    offsets = []
    for number, time_ms in enumerate(times):
        size, gap = pattern[number % len(pattern)]
        offsets.append(segment.next_offset + gap)
        batch = offsets[-1].to_bytes(8) + batch_of(bytes(size), timestamp_ms=time_ms)[8:]
        disk.open(segment.path, create=True).write_at((batch,), segment.size)
        segment.on_appended([decode_header(batch)], segment.size)
    if is_sealed:
        segment.seal_now()
    return segment, offsets


@contextmanager
def costing_at_most(*, lookups):
    with patch.object(segment_module, "decode_header", wraps=decode_header) as decoded:
        yield
    assert decoded.call_count <= lookups * HEADERS_PER_LOOKUP


@given(PATTERNS, NUMBERS, st.integers(1, 10_000), st.booleans())
@example([(20 * INTERVAL_BYTES, 1)], 70, 1, True)
def test_read_costs_two_index_lookups(pattern, number, bytes_max, is_sealed):
    segment, offsets = build_segment(pattern, range(BATCH_COUNT), is_sealed=is_sealed)

    for offset in range(offsets[number - 1] + 1 if number else 0, offsets[number] + 1):
        with costing_at_most(lookups=2):
            content = segment.read(offset, bytes_max=bytes_max, end_position=segment.size, at_least_one_batch=True)
        assert decode_header(content).base_offset == offsets[number]


@given(PATTERNS, NUMBERS, NUMBERS, st.booleans())
@example([(0, 0)], 140, 0, True)
def test_lookup_by_time_skips_trimmed_and_older_batches(pattern, first, time_ms, is_sealed):
    segment, offsets = build_segment(pattern, range(BATCH_COUNT), is_sealed=is_sealed)

    with costing_at_most(lookups=3):
        found = run_steps(find_by_time([segment], time_ms, start_offset=offsets[first], end_offset=segment.next_offset))

    assert found.offset == offsets[max(first, time_ms)]


@given(PATTERNS, st.lists(NUMBERS, min_size=2, max_size=2).map(sorted), st.booleans())
@example([(0, 0)], [0, 0], True)
def test_lookup_of_the_largest_timestamp_stops_at_the_known_maximum(pattern, numbers, is_sealed):
    first, newest = numbers
    times = [BATCH_COUNT if number == newest else number for number in range(BATCH_COUNT)]
    segment, offsets = build_segment(pattern, times, is_sealed=is_sealed)

    with costing_at_most(lookups=6):
        found = run_steps(find_latest_in_time([segment], start_offset=offsets[first], end_offset=segment.next_offset))

    assert found.offset == offsets[newest]
