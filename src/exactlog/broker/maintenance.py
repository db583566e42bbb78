"""Background maintenance: applies retention, and deletes the files of removed segments and topics."""

import asyncio
from collections.abc import Sequence

from exactlog.broker.topics.topic_registry import NotOpenYet, Topic, TopicRegistry
from exactlog.core.model.clock import Clock
from exactlog.core.model.limits import MAINTENANCE_PARTITIONS_PER_COMMIT_MAX
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.retention import Retention
from exactlog.storage.partition.waiters import await_callback

DELETE = "delete"
"""The `cleanup.policy` value that enables retention."""


class TopicMaintenance:
    """The maintenance tasks of one broker. The owner must call `start_retention` and `sweep` periodically."""

    def __init__(self, topics: TopicRegistry, clock: Clock) -> None:
        self._topics = topics
        self._clock = clock
        self._retaining: asyncio.Task[None] | None = None
        self._sweeping: asyncio.Task[None] | None = None

    def start_retention(self) -> None:
        """Start applying retention to each partition in turn, unless the previous run is still in progress."""
        if self._retaining is None or self._retaining.done():
            self._retaining = asyncio.ensure_future(self._retain_all())

    def sweep(self) -> None:
        """Delete the files of deleted topics and removed segments whose delay has expired.

        Segments are deleted one partition at a time, and only if the previous sweep has finished.
        """
        self._topics.sweep_deleted()
        if self._sweeping is None or self._sweeping.done():
            found = [partition for partition in self._topics.open_partitions() if partition.committed.has_removed_files]
            if found:
                self._sweeping = asyncio.ensure_future(self._sweep_all(found, now_ms=self._clock.now_ms()))

    def stop(self) -> None:
        """Cancel the running tasks."""
        for task in (self._retaining, self._sweeping):
            if task is not None:
                task.cancel()

    async def _sweep_all(self, partitions: Sequence[PartitionLog], *, now_ms: int) -> None:
        changed = _PublishBatch()
        for partition in partitions:
            if partition.sweep_removed(now_ms=now_ms):
                await changed.add(partition)
            await asyncio.sleep(0)
        await changed.wait()

    async def _retain_all(self) -> None:
        changed = _PublishBatch()
        for topic in self._topics.topics():
            retention = retention_of(topic)
            if retention is None:
                continue
            for index in range(topic.partition_count):
                # Retention also applies to partitions that have not been used since startup, so open them.
                if isinstance(self._topics.partition(topic.name, index), NotOpenYet):
                    await self._topics.open(topic.name, index)
                partition = self._topics.partition(topic.name, index)
                if isinstance(partition, PartitionLog) and partition.apply_retention(
                    retention, now_ms=self._clock.now_ms()
                ):
                    await changed.add(partition)
                await asyncio.sleep(0)
        await changed.wait()


class _PublishBatch:
    """Limits how many partitions publish a maintenance version together, so that the event loop is not stalled."""

    def __init__(self) -> None:
        self._waiting: list[PartitionLog] = []

    async def add(self, partition: PartitionLog) -> None:
        """Add a partition. If the limit is reached, wait for all of them."""
        self._waiting.append(partition)
        if len(self._waiting) >= MAINTENANCE_PARTITIONS_PER_COMMIT_MAX:
            await self.wait()

    async def wait(self) -> None:
        """Wait until every partition's version is published or has failed."""
        await asyncio.gather(*(await_callback(each.when_published) for each in self._waiting))
        self._waiting.clear()


def retention_of(topic: Topic) -> Retention | None:
    """Return a topic's retention, or None if it has none. Coordinators clean up their own topics."""
    config = topic.config
    if (
        topic.is_internal
        or DELETE not in config.cleanup_policy
        or (config.retention_ms < 0 and config.retention_bytes < 0)
    ):
        return None
    return Retention(
        ms=config.retention_ms if config.retention_ms >= 0 else None,
        bytes_max=config.retention_bytes if config.retention_bytes >= 0 else None,
    )
