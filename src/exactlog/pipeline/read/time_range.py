"""Applies `since` and `until`, which select records by their timestamps.

The time index has the greatest timestamp up to each offset, so it shows where the first match can be. It cannot show
where the last one is, because producers choose the timestamps and an old one can come at any offset. A read therefore
starts at the first match, and filters all rows from there.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Protocol

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent


class TimeIndexed(Protocol):
    """A source that can look up a time."""

    def starts_since(self, extents: Mapping[TopicPartition, Extent], time_ms: int) -> Mapping[TopicPartition, int]:
        """Return an offset for each partition, before which all records are older than a time."""


def extents_since(
    source: TimeIndexed, extents: Mapping[TopicPartition, Extent], options: ReadOptions, *, offsets_min: int = 0
) -> Mapping[TopicPartition, Extent]:
    """Move the start of each extent to its first possible match, but keep its last `offsets_min` offsets."""
    if options.since_ms is None or options.include_control:  # The time index leaves out the markers.
        return extents
    starts = source.starts_since(extents, options.since_ms)
    narrowed = {}
    for name, extent in extents.items():
        start = max(extent.start_offset, min(starts[name], extent.end_offset - offsets_min))
        size = extent.size_bytes * (extent.end_offset - start) // max(1, extent.end_offset - extent.start_offset)
        narrowed[name] = replace(extent, start_offset=start, size_bytes=size)
    return narrowed


def rows_in_range(batches: Iterable[pa.RecordBatch], options: ReadOptions) -> Iterator[pa.RecordBatch]:
    """Keep the rows whose `timestamp` is in the range. If they have `row_seq`, they must be one whole partition."""
    count = 0
    for batch in batches:
        times_ms = pc.divide(batch["timestamp"].cast(pa.int64()), 1000)
        matches = times_ms.is_valid()
        if options.since_ms is not None:
            matches = pc.and_(matches, pc.greater_equal(times_ms, options.since_ms))
        if options.until_ms is not None:
            matches = pc.and_(matches, pc.less(times_ms, options.until_ms))
        kept = batch.filter(matches)
        if (index := kept.schema.get_field_index("row_seq")) >= 0:
            numbers = pa.array(range(count, count + kept.num_rows), pa.int64())
            kept = kept.set_column(index, kept.schema.field(index), numbers)
        count += kept.num_rows
        if kept.num_rows:
            yield kept
