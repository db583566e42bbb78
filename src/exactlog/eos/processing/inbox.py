"""The records that were polled and are not yet handled, including those that wait for a retry."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from time import monotonic
from typing import Any

from confluent_kafka import TopicPartition

from exactlog.eos.blocks import retry_pause_s
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import BATCH_BYTES_MAX, Handled, last_records, partition_of
from exactlog.eos.processing.clients import POLL_S
from exactlog.eos.processing.settings import Job

# ruff: noqa: ANN401  a Message's accessors are typed as optional


@dataclass
class Retry:
    """The state of a partition whose first record has failed. `failures` does not count outages."""

    failures: int = 0
    delays: int = 0
    due: float = 0.0


class Inbox:
    """The unhandled records of one consumer. A partition's records are either all ready or all held.

    Attributes:
        ready: the records that may be handled now, in the order of each partition.
        ends: the offsets at which the consumer has reached the end of a partition.
    """

    def __init__(self, job: Job, consumer: Any) -> None:
        self.ready: list[Any] = []
        self.ends: dict[PartitionKey, int] = {}
        self._job = job
        self._consumer = consumer
        self._held: dict[PartitionKey, list[Any]] = {}
        self._retries: dict[PartitionKey, Retry] = {}
        self._paused: set[PartitionKey] = set()

    def poll(self, on_event: Callable[[Any], None]) -> bool:
        """Poll at least once, and until a batch is ready. Return whether the consumer has no further record.

        Each poll takes one record, because `consume` can return records from both sides of a rebalance.
        """
        ready = self.ready
        held = self._held
        poll = self._consumer.poll
        for partition, retry in self._retries.items():
            if monotonic() >= retry.due:
                ready += held.pop(partition, ())
        size_bytes = sum(map(len, ready))
        timeout_s = 0 if ready else POLL_S
        for _ in range(max(self._job.batch_records_max - len(ready), 1)):
            if (record := poll(timeout_s)) is None:
                return True
            timeout_s = 0
            if record.error() is not None:
                on_event(record)
            elif held and partition_of(record) in held:
                self._hold(record)
            else:
                ready.append(record)
                size_bytes += len(record)
                if size_bytes >= BATCH_BYTES_MAX:
                    break
        return False

    def _hold(self, record: Any) -> None:
        """Pause a partition only when a further record arrives, because a pause discards the fetched records."""
        partition = partition_of(record)
        self._held[partition].append(record)
        if partition not in self._paused:
            self._paused.add(partition)
            self._consumer.pause([TopicPartition(*partition)])

    def remove(self, handled: Sequence[Handled]) -> None:
        """Remove the first ready records, which have been handled."""
        del self.ready[: len(handled)]
        if self._retries:
            self._end_retries(last_records(handled))

    def retry_of(self, partition: PartitionKey) -> Retry:
        return self._retries.setdefault(partition, Retry())

    def delay(self, partition: PartitionKey, reason: str, *, is_logged: bool = True) -> None:
        """Hold a partition's records until its next retry."""
        retry = self.retry_of(partition)
        retry.delays += 1
        retry.due = monotonic() + retry_pause_s(retry.delays)
        self.block(partition)
        self._job.waits.begin(partition, reason, is_logged=is_logged)

    def block(self, partition: PartitionKey) -> None:
        """Hold a partition's records. Without a retry, they stay held until the partition is revoked."""
        self._held[partition] = [each for each in self.ready if partition_of(each) == partition]
        self.ready[:] = [each for each in self.ready if partition_of(each) != partition]

    def drained(self, partitions: Collection[PartitionKey]) -> set[PartitionKey]:
        """Return those of the partitions that have no unhandled record."""
        return set(partitions).difference(self._held, map(partition_of, self.ready)) if partitions else set()

    def discard(self, partitions: Collection[PartitionKey]) -> None:
        self.ready[:] = [each for each in self.ready if partition_of(each) not in partitions]
        self._end_retries(partitions)  # a pause would outlast the rebalance
        for partition in partitions:
            self._held.pop(partition, None)
            self.ends.pop(partition, None)

    def _end_retries(self, partitions: Collection[PartitionKey]) -> None:
        for partition in partitions:
            self._retries.pop(partition, None)
            self._job.waits.end(partition)
            if partition in self._paused:
                self._paused.remove(partition)
                self._consumer.resume([TopicPartition(*partition)])
