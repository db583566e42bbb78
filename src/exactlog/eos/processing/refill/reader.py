"""Reads fixed ranges of partitions for a refill, without joining the group.

The last offset of a range may hold a marker, which a consumer never returns. So a range is complete when a record or an
end-of-partition event has an offset at or past its end. An earlier event only means that the consumer has reached an
open transaction, and committed records can follow that.

The log does not record how the first run interleaved the partitions, so they are merged by timestamp.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

from confluent_kafka import KafkaException, TopicPartition

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.group.clients import POLL_S, new_consumer
from exactlog.eos.processing.input import inbox
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.merge import TimeMerge, oldest
from exactlog.eos.processing.input.partition import PendingRecord
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import Record, partition_of

_FETCH_WAIT_MS: Final = 20
"""A fetch that waits at the end of one partition delays the next fetch of a resumed one."""


class RangeReader:
    """Reads the committed records of the ranges. It waits for a transaction that is open in a range.

    `time_ms` returns the time by which a record is merged.

    Attributes:
        assignment: holds the records that were read.
        unfinished: the partitions that `take_finished` has yet to return.
        retries: how often a failed record is tried again. A step of `retry_delays_s` counts, without its delay.
    """

    def __init__(
        self, job: ProcessorJob, ranges: Mapping[PartitionKey, range], time_ms: Callable[[Record], int]
    ) -> None:
        self._ranges = ranges
        self._certificates = job.certificates
        settings = job.certificates.watching(job.options.settings.consumer) | {"fetch.wait.max.ms": _FETCH_WAIT_MS}
        self._consumer = new_consumer(job, {k: v for k, v in settings.items() if k != "group.instance.id"})
        self._consumer.assign([TopicPartition(*each, offsets.start) for each, offsets in ranges.items() if offsets])
        self._fully_read = {each for each, offsets in ranges.items() if not offsets}
        self.unfinished = set(ranges)
        self._records_max = job.options.batch_records_max
        self.retries = job.options.retries + len(job.options.delays.steps_ms)
        self.assignment = Assignment(self._consumer, job.waits, self._handle_event)
        self._merge = TimeMerge(self.assignment, job.options.delays, time_ms)
        for key, offsets in ranges.items():
            self.assignment.begin(key, offsets.start)

    def poll(self) -> set[PartitionKey]:
        """Read up to a batch of records, and return the partitions that have shown a record or their end.

        Finish the ready records before the next call.
        """
        assignment = self.assignment
        offsets, fully_read = {each: each.last_polled_offset for each in assignment}, self._fully_read.copy()
        for partition in assignment:
            partition.handled.clear()
            if partition.key in self._fully_read:
                assignment.pause(partition)
            else:
                self._merge.make_room(partition)
        inbox.release_due(assignment)
        self._merge.poll(POLL_S, self._records_max)
        self._certificates.check()
        for partition in assignment:
            while partition.unhandled and self._is_at_end(partition.unhandled[-1].record):
                partition.unhandled.pop()
                self._fully_read.add(partition.key)
        advanced = {each.key for each, offset in offsets.items() if each.last_polled_offset != offset}
        return advanced | (self._fully_read - fully_read)

    def ready(self) -> list[PendingRecord]:
        """Return up to a batch of records, oldest first. It ends where an unread record could be the next one.

        The other partitions also wait for a failed record, until it has used its retries. It may then need their rows.
        """
        held = (each for each in self.assignment if each.is_held)
        if any(retry.delays <= self.retries for each in held for retry in each.retries.values()):
            return []
        left = [each for each in self.assignment if each.unhandled or each.key not in self._fully_read]
        free = [each for each in left if not each.is_held]
        unread = [each for each in free if each.key not in self._fully_read]
        return oldest(free, unread if len(left) > 1 else [], self._records_max)  # one partition needs no lookahead

    def read(self) -> list[Record]:
        """Poll, and take all records that were read, without merging them."""
        self.poll()
        ready = self.assignment.ready()
        for pending in ready:
            self.assignment.finish(pending, [])
        self.take_finished()
        return [each.record for each in ready]

    def take_finished(self) -> set[PartitionKey]:
        """Return the partitions whose last record has been handled since the previous call."""
        partitions = self.assignment.partitions
        finished = {each for each in self._fully_read & self.unfinished if not partitions[each].unhandled}
        self.unfinished -= finished
        return finished

    def close(self) -> None:
        for partition in list(self.assignment):
            self.assignment.end(partition)
        self._consumer.close()

    def _handle_event(self, event: Any) -> None:  # noqa: ANN401  a Message
        if event.error().name() != "_PARTITION_EOF":
            raise KafkaException(event.error())
        if self._is_at_end(event):
            self._fully_read.add(partition_of(event))

    def _is_at_end(self, message: Record) -> bool:
        return message.offset() >= self._ranges[partition_of(message)].stop
