"""Merges the unhandled records of several partitions by time, for a refill and for a processor with several topics.

The order of fetches says nothing about time: a small topic overtakes a large one by months. So the merge takes the
oldest of the partitions' first records, and stops where an unread record could be older. Each partition keeps its
order.

The records that wait for this have a limit, of which each partition gets at least an equal share. A partition pauses
above its share. That cannot block the merge, because the merge waits only for a partition that has few records and is
fetched.

A record from a fast clock would hold back the records behind it, and other partitions would overtake those. So if a few
records are followed by a greater number of older ones, the few are merged at the time of their successors.

Compaction keeps only a key's last value, which can be newer than the records that need an earlier one. So the records
that were compacted before the group began go first, in the order of their own times.
"""

from collections.abc import Callable, Collection, Iterable
from heapq import merge
from itertools import islice
from operator import attrgetter
from typing import Final

from exactlog.eos.processing.batch import BATCH_BYTES_MAX, memory_bytes
from exactlog.eos.processing.delay_rules import Delays
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PartitionState, PendingRecord
from exactlog.eos.processing.records import Record

SHARED_BYTES_MAX: Final = 64 * 2**20
LOOKAHEAD: Final = 32
"""A record's time is final once this many follow it."""
AHEAD_MS_MAX: Final = 3_600_000
"""By default, a broker rejects a timestamp that is further ahead of its clock."""
COMPACTED_LEAD_MS: Final = 2**50
"""It places a compacted record before all others, at a time below -1."""
_JITTER_MS: Final = 1_000
_TIME: Final = attrgetter("time_ms")


class TimeMerge:
    """Polls the records of an assignment, and gives each the time that `time_ms` returns for it."""

    def __init__(self, assignment: Assignment, delays: Delays, time_ms: Callable[[Record], int]) -> None:
        self._assignment = assignment
        self._delays = delays
        self._time_ms = time_ms
        self._backlog_share_bytes = 0

    def divide_memory(self, unfinished: Collection[PartitionState]) -> None:
        """Give the partitions with unread records what the others do not use. A small share wastes most of a fetch."""
        used_bytes = sum(each.unhandled_bytes() for each in self._assignment if each not in unfinished)
        self._backlog_share_bytes = (SHARED_BYTES_MAX - used_bytes) // max(len(unfinished), 1)

    def poll(self, timeout_s: float, messages_max: int) -> None:
        assignment, time_of = self._assignment, self._time_ms
        polled_bytes = 0
        for pending in assignment.poll(timeout_s, messages_max):
            partition = pending.partition
            pending.time_ms = time_ms = time_of(pending.record)
            if partition.last_polled_offset < partition.compacted_end:
                pending.time_ms -= COMPACTED_LEAD_MS
            elif time_ms >= partition.peak_ms:
                partition.peak_ms = time_ms
            elif time_ms < partition.peak_ms - _JITTER_MS and self._delays.delay_ms(partition.key[0]) is None:
                _correct_fast_clock(partition)
            size_bytes = memory_bytes(pending.record)
            pending.bytes_before = partition.polled_bytes
            partition.polled_bytes += size_bytes
            if self._exceeds_share(partition.unhandled_bytes()):
                assignment.pause(partition)
            if (polled_bytes := polled_bytes + size_bytes) >= BATCH_BYTES_MAX:
                return

    def make_room(self, partition: PartitionState) -> None:
        """Resume a partition once half of its share is free, because each pause repeats a fetch."""
        has_room = not self._exceeds_share(2 * partition.unhandled_bytes())
        if partition.is_paused and has_room and not partition.is_held and not partition.retries:
            self._assignment.resume_immediately(partition)

    def _exceeds_share(self, size_bytes: int) -> bool:
        partition_count = len(self._assignment.partitions)
        return size_bytes > self._backlog_share_bytes and size_bytes * partition_count > SHARED_BYTES_MAX


def final_count(partition: PartitionState) -> int:
    """Return how many records of a partition with unread ones can be merged. A paused one gets no further lookahead."""
    return max(len(partition.unhandled) - (0 if partition.is_paused else LOOKAHEAD), 0)


def oldest(
    partitions: Iterable[PartitionState], unfinished: Collection[PartitionState], count: int
) -> list[PendingRecord]:
    """Return up to `count` records, oldest first. They end where an unread record of `unfinished` could be next."""
    if not all(map(final_count, unfinished)):
        return []
    stops = {each.unhandled[final_count(each) - 1] for each in unfinished}
    ready = []
    for pending in islice(merge(*(each.unhandled for each in partitions), key=_TIME), count):
        ready.append(pending)
        if pending in stops:
            break
    return ready


def _correct_fast_clock(partition: PartitionState) -> None:
    """Decide whether the newest record is late, or whether the records with later times before it are early.

    The smaller number is taken to be wrong, so that the fewest records leave the place of their timestamp.
    """
    newest_first = list(islice(reversed(partition.unhandled), LOOKAHEAD + 1))
    limit_ms = newest_first[0].time_ms + _JITTER_MS
    ahead = [index for index, each in enumerate(newest_first) if each.time_ms > limit_ms]
    if ahead and 2 * len(ahead) <= ahead[-1] < LOOKAHEAD:
        for index in ahead:
            successor_ms = newest_first[index - 1].time_ms
            if newest_first[index].time_ms - successor_ms <= AHEAD_MS_MAX:
                newest_first[index].time_ms = min(newest_first[index].time_ms, successor_ms)
    partition.peak_ms = max(map(_TIME, newest_first))
