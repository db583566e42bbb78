"""Dates the segments whose timestamps say nothing about their age.

- A wrong clock can give a segment a timestamp in the future. That would keep the segment, and all later ones, until
  that time has passed. Its other timestamps cannot replace it, because it may be the present clock that is wrong.
- A producer can send seconds in place of milliseconds. Retention would take those for 1970, and delete new records.

Such a segment counts as written when the broker first saw it at its present size. That sighting is never before the
write, so no record expires early. The table's metadata keeps the sightings across restarts. Retention and compaction
both update that list, so each must look for both kinds, or it would drop the other's sightings and restart their time.
"""

import sys
from collections.abc import Mapping, Sequence

from msgspec import UNSET, Struct
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.commit_format import TableMetadata
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.deltalog.wrong_times import CLOCK_TOLERANCE_MS, is_ahead
from exactlog.core.model.clock import Clock
from exactlog.core.model.time_units import RECENT_S
from exactlog.storage.guarded_clock import is_in_doubt, is_test_clock
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.pending_versions import TableChange
from exactlog.storage.segments.segment import Segment


class SegmentDates(Struct, frozen=True, kw_only=True):
    """The time by which each misdated segment was written, by its name. Only retention uses `in_seconds`."""

    in_future: Mapping[str, int]
    in_seconds: Mapping[str, int]


def date_segments(partition: PartitionLog, config: TopicConfig, clock: Clock) -> SegmentDates:
    """Date a partition's misdated segments. This queues a version if it has to store a new time."""
    now_ms = clock.now_ms()
    in_seconds = _find_in_seconds(partition.segments, config, now_ms=now_ms)
    metadata = partition.pending_metadata
    if metadata is None or partition.storage_error is not None or is_in_doubt(clock):
        # No sighting can be stored now, so both kinds are kept. A future timestamp does that by itself.
        return SegmentDates(in_future={}, in_seconds=dict.fromkeys(in_seconds, sys.maxsize))
    in_future = set() if is_test_clock(clock) else _find_in_future(partition, config, now_ms=now_ms)
    written_ms = _update_sightings(partition, metadata, in_future | in_seconds, now_ms=now_ms)
    return SegmentDates(
        in_future={name: written_ms[name] for name in in_future},
        in_seconds={name: written_ms[name] for name in in_seconds},
    )


def expected_dates(partition: PartitionLog, config: TopicConfig, clock: Clock) -> list[int]:
    """Return the time from which retention is expected to count each segment's age, or -1. This stores nothing."""
    now_ms, metadata = clock.now_ms(), partition.pending_metadata
    sightings = [*((metadata and metadata.written_by) or ()), (partition.high_watermark, now_ms)]
    holds = (metadata and metadata.retention_holds) or ()
    in_future = set() if is_test_clock(clock) else _find_in_future(partition, config, now_ms=now_ms)
    dates = []
    for segment in partition.segments:
        date_ms = segment.max_timestamp if segment.max_timestamp >= 0 else segment.retention_timestamp()
        if date_ms in RECENT_S or segment.name in in_future:
            date_ms = next(seen_ms for offset, seen_ms in sightings if offset >= segment.next_offset)
        dates.append(max([date_ms, *(held_ms for offset, held_ms in holds if offset < segment.next_offset)]))
    return dates


def _find_in_future(partition: PartitionLog, config: TopicConfig, *, now_ms: int) -> set[str]:
    valid_until_ms = now_ms + CLOCK_TOLERANCE_MS
    if not is_ahead(parse_timestamp(partition.table.timestamp), now_ms=now_ms):
        valid_until_ms += config.message_timestamp_after_max_ms  # Producers may write ahead on purpose.
    return {segment.name for segment in partition.segments if segment.max_timestamp > valid_until_ms}


def _find_in_seconds(segments: Sequence[Segment], config: TopicConfig, *, now_ms: int) -> set[str]:
    """Return the segments whose largest or last timestamp is in seconds, if the topic deletes records by age.

    One record in milliseconds hides all later ones in seconds from `max_timestamp`, and they would expire with it. Only
    a read shows the last timestamp, so that waits until retention is about to delete the segment.
    """
    if config.retention_ms < 0 or "delete" not in config.cleanup_policy:
        return set()
    found = set()
    is_due = True
    for segment in segments:
        is_due = is_due and segment.max_timestamp < now_ms - config.retention_ms
        if segment.max_timestamp in RECENT_S or (is_due and segment.last_timestamp() in RECENT_S):
            found.add(segment.name)
    return found


def _update_sightings(
    partition: PartitionLog, metadata: TableMetadata, names: set[str], *, now_ms: int
) -> dict[str, int]:
    """Store the sightings that these segments need and no others, and return the time of each segment."""
    stored = metadata.written_by or ()
    sightings = [*stored, (partition.high_watermark, now_ms)]
    needed: set[tuple[int, int]] = set()
    written_ms: dict[str, int] = {}
    for index, segment in enumerate(partition.segments):
        if segment.name not in names:
            continue
        whole = next(each for each in sightings if each[0] >= segment.next_offset)
        needed.add(whole)
        written_ms[segment.name] = whole[1]
        if index >= partition.committed.sealed_count:
            # Appends compare their timestamps with the segment's first one, so they would never roll it by time.
            first = next(each for each in sightings if each[0] > segment.base_offset)
            needed.add(first)
            if now_ms - first[1] >= partition.settings.segment_ms:
                partition.roll()
    if needed != set(stored):
        partition.change(TableChange(metadata=replace(metadata, written_by=tuple(sorted(needed)) or UNSET)))
    return written_ms
