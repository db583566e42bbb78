"""Knows which partitions of a running worker have unread records, and how long the merge has waited for them.

The consumer's own facts would not do. Its end-of-partition event can take 500 ms, and goes stale while a handler is
slow. Its watermark cannot distinguish an open transaction from records that were not fetched yet. So the worker asks
the broker for the last stable offsets. A record below its partition's offset was in the log at that moment, and so was
every record that had been committed before it. Such a record is *covered*: once the other partitions have been read up
to their offsets, or to a later record, no older one can be missing.
"""

import logging
from collections.abc import Callable, Collection
from math import inf
from time import monotonic
from typing import Final

from confluent_kafka import KafkaException

from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PartitionState
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.runtime.admin import TopicAdmin

_logger = logging.getLogger("exactlog.eos")

SILENCE_S_MAX: Final = 10.0
_STATUS_AFTER_S: Final = 1.0
_STALE_S: Final = 1.0
"""A transaction can commit records that are older than the covered ones, so a backlog renews the ends this often."""
_FAILURE_TIME_SHARE_MAX: Final = 0.1


class LogEnds:
    """The ends of one assignment's undelayed partitions. `is_reachable` returns whether any broker responds."""

    def __init__(
        self, job: ProcessorJob, admin: TopicAdmin, assignment: Assignment, is_reachable: Callable[[], bool]
    ) -> None:
        self._job = job
        self._admin = admin
        self._assignment = assignment
        self._is_reachable = is_reachable
        self._renewed_at = self._request_at = -inf
        self._awaited: set[PartitionState] = set()
        self._awaited_since = 0.0

    def are_stale(self, partitions: Collection[PartitionState]) -> bool:
        """Return whether an unhandled record is not covered, or the ends are old."""
        if not any(each.unhandled for each in partitions):
            return False
        is_old = monotonic() >= self._renewed_at + _STALE_S
        return is_old or any(each.last_polled_offset >= (each.stable_end or 0) for each in partitions)

    def renew(self, partitions: Collection[PartitionState]) -> None:
        """Cover all polled records. If the request fails, the high watermarks of the last check serve as the ends."""
        ends = {each.key: each.history.end_offset for each in partitions if each.history is not None}
        if ends and (began := monotonic()) >= self._request_at:
            try:
                ends = self._admin.stable_ends(ends)
            except KafkaException as error:  # one offline partition fails the whole request, and slowly
                _logger.info("The processor cannot list the ends of its partitions: %s", error.args[0].str())
                self._request_at = monotonic() + (monotonic() - began) / _FAILURE_TIME_SHARE_MAX
        for each in partitions:
            each.stable_end = max(ends.get(each.key, 0), each.last_polled_offset + 1)
        self._renewed_at = monotonic()

    def has_unread(self, partition: PartitionState) -> bool:
        """Return whether the merge must expect further records of a partition."""
        read_end = _read_end(partition)
        if partition.silent_at != read_end:
            partition.silent_at = None
        if partition.silent_at is not None or partition.is_out_of_range:
            return False
        if partition.is_start_unknown:
            return True
        end = partition.stable_end or 0
        # Only the consumer's position passes the markers and the aborted records before the end.
        return read_end < end and self._assignment.position(partition) < end

    def note_awaited(self, awaited: set[PartitionState]) -> None:
        """Report the partitions that block the merge, and give up on them if none of them delivers for too long."""
        waits, now = self._job.waits, monotonic()
        if not self._awaited or not awaited >= self._awaited or not self._is_reachable():
            self._awaited_since = now
        self._awaited = awaited
        if not awaited or now < self._awaited_since + _STATUS_AFTER_S:
            waits.end("merge")
            return
        topic, index = min(each.key for each in awaited)
        waits.begin("merge", f"partition {topic}-{index}, whose unread records may be the oldest", is_logged=False)
        if now >= self._awaited_since + SILENCE_S_MAX and self._assignment.is_caught_up:
            _logger.warning(
                "Group %s has fetched nothing from partition %s-%d for %g s, so newer records now overtake it.",
                *(self._job.options.group, topic, index, SILENCE_S_MAX),
            )
            for each in awaited:
                each.silent_at = _read_end(each)


def _read_end(partition: PartitionState) -> int:
    return max(partition.start_offset, partition.last_polled_offset + 1, partition.end_offset or 0)
