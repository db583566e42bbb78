"""Paces the versions that background work publishes."""

import asyncio

from exactlog.core.model.limits import MAINTENANCE_PARTITIONS_PER_COMMIT_MAX
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.waiters import await_callback


class PublishBatch:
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
