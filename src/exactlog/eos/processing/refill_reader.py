"""Reads fixed ranges of partitions for a refill, without joining the group."""

from collections.abc import Mapping
from typing import Any

from confluent_kafka import Consumer, KafkaException, TopicPartition

from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import partition_of
from exactlog.eos.processing.inbox import Inbox
from exactlog.eos.processing.settings import Job


class RangeReader:
    """Puts the committed records of the ranges into an inbox. It waits for a transaction that is open in a range.

    Attributes:
        unfinished: the partitions that `take_finished` has yet to return.
    """

    def __init__(self, job: Job, ranges: Mapping[PartitionKey, range]) -> None:
        self._ranges = ranges
        self._consumer = Consumer({k: v for k, v in job.settings.consumer.items() if k != "group.instance.id"})
        self._consumer.assign([TopicPartition(*each, offsets.start) for each, offsets in ranges.items() if offsets])
        self._fully_read = {each for each, offsets in ranges.items() if not offsets}
        self.unfinished = set(ranges)
        self.inbox = Inbox(job, self._consumer)

    def poll(self) -> None:
        self.inbox.poll(self._handle_event)
        ready = self.inbox.ready
        if passed := {partition_of(each) for each in ready if self._is_at_end(each)}:
            self._fully_read |= passed
            self._consumer.pause([TopicPartition(*each) for each in passed])
            ready[:] = [each for each in ready if not self._is_at_end(each)]

    def take_finished(self) -> set[PartitionKey]:
        """Return the partitions whose last record has left the inbox since the previous call."""
        finished = self.inbox.drained(self._fully_read & self.unfinished)
        self.unfinished -= finished
        return finished

    def close(self) -> None:
        self.inbox.discard(self._ranges)
        self._consumer.close()

    def _handle_event(self, event: Any) -> None:  # noqa: ANN401  a Message
        if event.error().name() != "_PARTITION_EOF":
            raise KafkaException(event.error())
        if self._is_at_end(event):
            self._fully_read.add(partition_of(event))

    def _is_at_end(self, message: Any) -> bool:  # noqa: ANN401
        return bool(message.offset() >= self._ranges[partition_of(message)].stop)
