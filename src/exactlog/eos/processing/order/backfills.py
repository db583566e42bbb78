"""Distinguishes a backfill from a backlog, because live records wait only for the second.

Both consist of old records. But the group has handled nothing that is newer than a backlog, so handling it first gives
the right order. A backfill, or the history of an added topic, is *late*: newer records have overtaken it, and making
further ones wait cannot repair that.

A mistake in the other direction is worse, because a small topic would then run ahead of a true backlog. So a few late
records are never a backfill. And a worker that is behind demands more proof than one that has just handled a live
record.
"""

import logging
from collections.abc import Collection
from contextlib import closing
from itertools import islice
from statistics import median_low
from time import monotonic
from typing import Final

from confluent_kafka import KafkaException

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.input.merge import AHEAD_MS_MAX, LOOKAHEAD
from exactlog.eos.processing.input.partition import PartitionState
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.refill.reader import RangeReader
from exactlog.eos.runtime.admin import TIMEOUT_S

_logger = logging.getLogger("exactlog.eos")

_CURRENT_MS: Final = 60_000


class Backfills:
    """Finds the late partitions of one consumer.

    Attributes:
        is_suspected: whether a partition may have a backfill. Live records can then be far back in the queue.
    """

    def __init__(self, job: ProcessorJob) -> None:
        self.is_suspected = False
        self._job = job
        self._reached_ms = 0  # the time of the newest record that was next in line
        self._overtaken_ms: dict[PartitionState, int] = {}  # how far the group was in other topics at the assignment
        self._examined: set[PartitionState] = set()
        self._backfills: set[PartitionState] = set()

    def forget(self) -> None:
        """Start again after an assignment, because a new partition's last owner may have been slower than this one."""
        self._reached_ms = 0
        self._overtaken_ms.clear()
        self._examined.clear()
        self._backfills.clear()

    def note_next(self, time_ms: int, now_ms: int, *, is_overtaking: bool) -> None:
        """Advance to the next record. Overtaking within a backlog does not count, so that the order recovers."""
        if not is_overtaking or time_ms >= now_ms - _CURRENT_MS:
            self._reached_ms = max(self._reached_ms, time_ms)

    def late(
        self, partitions: Collection[PartitionState], unfinished: Collection[PartitionState], now_ms: int
    ) -> set[PartitionState]:
        """Return no partition unless one has a backfill. Then return all late ones, which keep their order together."""
        times_ms = {each: _time_of_first_records(each) for each in partitions if _has_many(each)}
        unexamined = times_ms.keys() - self._examined
        self._examined |= unexamined
        if any(_may_be_overtaken(each, times_ms[each], partitions, now_ms) for each in unexamined):
            self._find_overtaken(partitions)
        self.is_suspected = False
        for partition, time_ms in times_ms.items():
            reached_ms = self._reached_at(partition)
            if time_ms >= (limit_ms := _late_before(reached_ms, now_ms)):
                self._backfills.discard(partition)
                continue
            self.is_suspected = True
            has_shown_all = partition.is_paused or partition not in unfinished
            if reached_ms >= now_ms - _CURRENT_MS or (has_shown_all and partition.unhandled[-1].time_ms < limit_ms):
                self._backfills.add(partition)
        self._backfills = {each for each in self._backfills if each in times_ms or each in unfinished}
        if self._backfills.isdisjoint(partitions):
            return set()
        return self._backfills | {
            each
            for each in partitions
            if each.unhandled and each.unhandled[0].time_ms < _late_before(self._reached_at(each), now_ms)
        }

    def _reached_at(self, partition: PartitionState) -> int:
        return max(self._reached_ms, self._overtaken_ms.get(partition, 0))

    def _find_overtaken(self, partitions: Collection[PartitionState]) -> None:
        """Read how far the group had come before this assignment. Its offsets have no room for that time."""
        times_ms = self._last_handled_ms(partitions)
        self._examined.update(partitions)
        for partition in partitions:
            self._overtaken_ms[partition] = max(times_ms.get(each.key, 0) for each in _peers(partition, partitions))
            if self._overtaken_ms[partition] and not _handled_range(partition):  # an added topic
                self._backfills.add(partition)

    def _last_handled_ms(self, partitions: Collection[PartitionState]) -> dict[PartitionKey, int]:
        """Return the time of the records before each start. A search by time would not do, because it finds markers."""
        job, deadline = self._job, monotonic() + TIMEOUT_S
        ranges = {each.key: _handled_range(each) for each in partitions}
        times_ms: dict[PartitionKey, list[int]] = {}
        with closing(RangeReader(job, ranges, job.options.delays.due_ms)) as reader:
            try:
                while reader.unfinished and not job.is_stopping and monotonic() < deadline:
                    for record in reader.read():
                        times_ms.setdefault((record.topic(), record.partition()), []).append(record.timestamp()[1])
            except KafkaException as error:  # retention has just deleted them
                _logger.info("The processor cannot read its last handled records: %s", error.args[0].str())
        # Of the last three, one may have a wrong clock.
        return {each: median_low(times[-3:]) for each, times in times_ms.items()}


def _late_before(reached_ms: int, now_ms: int) -> int:
    """Return the time before which a record is late. In a backlog, `reached_ms` may come from a fast clock."""
    return reached_ms - (_CURRENT_MS if reached_ms >= now_ms - _CURRENT_MS else AHEAD_MS_MAX)


def _has_many(partition: PartitionState) -> bool:
    """Return whether a partition has more than a few records, or so large ones that it has paused."""
    return len(partition.unhandled) > (0 if partition.is_paused and not partition.retries else LOOKAHEAD)


def _time_of_first_records(partition: PartitionState) -> int:
    """Return 0 for compacted records, so that their lead does not make them late for a new group."""
    return max(median_low(each.time_ms for each in islice(partition.unhandled, LOOKAHEAD)), 0)


def _may_be_overtaken(
    partition: PartitionState, time_ms: int, partitions: Collection[PartitionState], now_ms: int
) -> bool:
    return time_ms < now_ms - _CURRENT_MS and any(
        _handled_range(each) and (not each.unhandled or time_ms < _late_before(each.unhandled[0].time_ms, now_ms))
        for each in _peers(partition, partitions)
    )


def _peers(partition: PartitionState, partitions: Collection[PartitionState]) -> list[PartitionState]:
    """Return the partitions of other topics, preferably with the same number, because those had the same owner."""
    topic, index = partition.key
    others = [each for each in partitions if each.key[0] != topic]
    return [each for each in others if each.key[1] == index] or others


def _handled_range(partition: PartitionState) -> range:
    """Return the last few offsets before the partition's start."""
    log_start = partition.start_offset if partition.history is None else partition.history.start_offset
    return range(max(partition.start_offset - LOOKAHEAD, log_start), partition.start_offset)
