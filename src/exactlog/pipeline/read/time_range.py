"""Applies `since` and `until`, which select records by their timestamps.

The time index has the greatest timestamp up to each offset, so it shows where the first match can be. It cannot show
where the last one is, because producers choose the timestamps and an old one can come at any offset. A read therefore
starts at the first match, and filters all rows from there.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Protocol

import pyarrow as pa
import pyarrow.compute as pc
from msgspec.structs import replace

from exactlog.core.deltalog.deleted_times import describe_expired, describe_trimmed
from exactlog.core.model.errors import DataLossError
from exactlog.core.model.ids import TopicPartition
from exactlog.pipeline.read.kafka_options import EARLIEST, Offsets, Times
from exactlog.pipeline.read.lost_records import ACCEPT_LOSS
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent, Source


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


def check_deleted_times(
    source: Source, partitions: Iterable[TopicPartition], options: ReadOptions, warn: Callable[[str], None]
) -> None:
    """Apply `failOnDataLoss` to trimmed records in the range, and say where the data begins if older ones expired.

    Call it after `extents_since`, whose lookup skips the records of a concurrent trim too.
    """
    if not options.since_ms or options.since_ms == options.until_ms:
        return
    starts_ms = {
        name: max(options.since_ms, ms) for name in partitions if (ms := _other_start_ms(options, name)) is not None
    }
    histories = source.histories(starts_ms)
    if trimmed := describe_trimmed(histories, starts_ms):
        if options.fail_on_data_loss:
            hint = f"Start the range after that time, or at 0 to read all remaining records. {ACCEPT_LOSS}"
            raise DataLossError(trimmed, hint=hint)
        warn(f"data loss: {trimmed}")
    if expired := describe_expired(histories, starts_ms):
        warn(expired)


def _other_start_ms(options: ReadOptions, name: TopicPartition) -> int | None:
    """Return the time from which the starting options read. Return None for an offset or a version."""
    match options.starting_offsets:
        case Times(ms=ms):
            return ms if isinstance(ms, int) else ms[name]
        case Offsets(by_partition=offsets) if offsets[name] != EARLIEST:
            return None
        case _:
            return None if options.starting_version else 0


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
