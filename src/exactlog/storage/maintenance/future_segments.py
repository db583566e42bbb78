"""Lets retention remove segments to which a wrong clock has given a timestamp in the future.

Such a timestamp would keep its segment, and all later ones, until that time has passed. The segment's other timestamps
cannot replace it, because it may be the present clock that is wrong. So the segment counts as written when retention
first saw it at its present size. The table's metadata keeps that time across restarts.
"""

from msgspec import UNSET
from msgspec.structs import replace

from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.pending_versions import TableChange


def date_future_segments(partition: PartitionLog, *, now_ms: int, valid_until_ms: int) -> dict[str, int]:
    """Return the time by which each segment with a timestamp after `valid_until_ms` was written, by its name.

    This queues a version if it has to store a new time.
    """
    metadata = partition.pending_metadata
    if metadata is None or partition.storage_error is not None:
        return {}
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
