"""Reports the consumer groups whose unread records were deleted.

The check follows each deletion. A periodic one would miss a running consumer, which soon commits past the gap.
"""

import asyncio
import logging
from asyncio.tasks import sleep
from functools import partial
from typing import Final

from exactlog.broker.coordinator.shards import Shards
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.backup.known_archives_format import archive_group, are_archived, known_archives
from exactlog.core.group.activity import LONG_IDLE_MS
from exactlog.core.group.limits import is_lag_report
from exactlog.core.group.requests import CommittedOffset
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.storage.partition.partition_log import PartitionLog

_logger = logging.getLogger(__name__)

_RECENT_MS: Final = 3_600_000
_SLICE_OFFSETS_MAX: Final = 10_000
_LOGGED_PARTITIONS_MAX: Final = 20


class GroupLosses:
    """Logs each loss, and counts the active groups that had one in the last hour. Used only on the event loop."""

    def __init__(self, shards: Shards[GroupShard], clock: Clock, metrics: Registry) -> None:
        self._shards = shards
        self._clock = clock
        self._unchecked: dict[TopicPartition, range] = {}
        self._topic_ids: dict[str, object] = {}
        self._checking: asyncio.Task[None] | None = None
        self._lost_at_ms: dict[str, int] = {}
        description = "Recently active consumer groups whose unread records were deleted in the last hour."
        metrics.gauge("exactlog_groups_with_recent_loss", description, read=self._count_recent)

    def watch(self, partition: PartitionLog) -> None:
        """Check the groups as soon as the pending move of a partition's log start is published."""
        partition.when_published(partial(self._on_published, partition, partition.table.deleted_records_end))

    def stop(self) -> None:
        if self._checking is not None:
            self._checking.cancel()

    def is_archived_for(self, group_id: str, topic_id: object, key: TopicPartition, offsets: range) -> bool:
        """Return whether a group stands for a stream or an export that finds these deleted offsets in archives."""

        def committed(number: int) -> CommittedOffset | None:
            runner = self._shards.find(name := archive_group(topic_id, number))
            return None if runner is None else runner.machine.offsets(name).get(key)

        try:
            return is_lag_report(group_id) and are_archived(offsets, known_archives(committed))
        except DecodeError:  # The reader cannot continue then, and reports the error itself.
            return False

    def _on_published(self, partition: PartitionLog, end_before: int, _error: ErrorCode) -> None:
        deleted = range(end_before, partition.table.deleted_records_end)
        if not deleted:  # The move failed, or removed only markers and aborted records.
            return
        if partition.table.metadata is not None:
            self._topic_ids[partition.topic_partition.topic] = partition.table.metadata.topic_id
        earlier = self._unchecked.get(partition.topic_partition, deleted)
        self._unchecked[partition.topic_partition] = range(earlier.start, deleted.stop)
        if self._checking is None or self._checking.done():
            self._checking = start_task(self._check())

    async def _check(self) -> None:
        while self._unchecked:
            loaded = await self._shards.load_each()
            if ErrorCode.COORDINATOR_LOAD_IN_PROGRESS in loaded.missing.values():
                continue
            deleted, self._unchecked = self._unchecked, {}
            topic_ids, self._topic_ids = self._topic_ids, {}
            for runner in loaded.runners:
                for group_ids in runner.machine.group_slices(offsets_max=_SLICE_OFFSETS_MAX):
                    for name, lost, idle_ms in runner.machine.losses(group_ids, deleted, now_ms=self._clock.now_ms()):
                        if not all(
                            self.is_archived_for(name, topic_ids.get(key.topic), key, lost[key]) for key in lost
                        ):
                            self._report(name, lost, idle_ms)
                    await sleep(0)
        self._forget_old()

    def _report(self, group_id: str, losses: dict[TopicPartition, range], idle_ms: int) -> None:
        if idle_ms < LONG_IDLE_MS:
            self._lost_at_ms[group_id] = self._clock.monotonic_ms()
        listed = [f"offsets {offsets.start} to {offsets[-1]} of {key}" for key, offsets in losses.items()]
        if len(listed) > _LOGGED_PARTITIONS_MAX:
            listed[_LOGGED_PARTITIONS_MAX:] = [f"and more in {len(listed) - _LOGGED_PARTITIONS_MAX} partitions"]
        _logger.warning("records were deleted before group %r had committed them: %s", group_id, ", ".join(listed))

    def _forget_old(self) -> None:
        since_ms = self._clock.monotonic_ms() - _RECENT_MS
        self._lost_at_ms = {group_id: at_ms for group_id, at_ms in self._lost_at_ms.items() if at_ms > since_ms}

    def _count_recent(self) -> int:
        self._forget_old()
        return len(self._lost_at_ms)
