"""Lets retention and compaction reach segments to which a wrong clock has given a timestamp in the future.

Such a timestamp would keep its segment, and all later ones, until that time has passed. The segment's other timestamps
cannot replace it, because it may be the present clock that is wrong. So the segment counts as written when the broker
first saw it at its present size. The table's metadata keeps that time across restarts.
"""

from msgspec import UNSET
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.deltalog.wrong_times import CLOCK_TOLERANCE_MS, is_ahead
from exactlog.core.model.clock import Clock
from exactlog.storage.guarded_clock import is_in_doubt, is_test_clock
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.pending_versions import TableChange


def date_future_segments(partition: PartitionLog, config: TopicConfig, clock: Clock) -> dict[str, int]:
    """Return the time by which each segment with a wrong future timestamp was written, by its name.

    This queues a version if it has to store a new time.
    """
    metadata = partition.pending_metadata
    if metadata is None or partition.storage_error is not None or is_test_clock(clock) or is_in_doubt(clock):
        return {}
    now_ms: int = clock.now_ms()
    valid_until_ms = now_ms + CLOCK_TOLERANCE_MS
    if not is_ahead(parse_timestamp(partition.table.timestamp), now_ms=now_ms):
        valid_until_ms += config.message_timestamp_after_max_ms  # Producers may write ahead on purpose.
    stored = metadata.written_by or ()
    sightings = [*stored, (partition.high_watermark, now_ms)]
    needed: set[tuple[int, int]] = set()
    written_ms: dict[str, int] = {}
    for index, segment in enumerate(partition.segments):
        if segment.max_timestamp <= valid_until_ms:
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
