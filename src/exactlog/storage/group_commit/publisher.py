"""Publishes delta versions for data that a round has committed without publishing it.

That is the normal case with the commit journal and in flush modes `interval` and `none`. One publication covers all
rounds since the previous one, because a commit file for each partition costs more than the round itself. For the same
reason, the broker has a budget of versions (`publication_queue`). It does not apply to a version that a caller waits
for, because the next round publishes that version.
"""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final

from exactlog.core.model.clock import Clock
from exactlog.storage.commit_clock import CommitClock
from exactlog.storage.engines.port import PartitionWrite, PublishFailed, WriteFailed, WriteOutcome
from exactlog.storage.group_commit.metrics import RoundMetrics
from exactlog.storage.group_commit.publication_queue import PublicationQueue
from exactlog.storage.group_commit.saturation import SaturationMeter
from exactlog.storage.group_commit.states import PUBLISHER_TRANSITIONS, PublisherState, illegal_transition
from exactlog.storage.group_commit.writer import RoundWriter, fail_partition
from exactlog.storage.partition.partition_log import DELETED, PartitionLog

PUBLICATION_DELAY_MS = 80  # Leaves 20 ms for the write, so that a version within the budget takes 100 ms.
RETRY_DELAY_MS = 1_000  # A full disk usually stays full for a while.
PARTITIONS_PER_PUBLICATION_MAX: Final = 64  # Rounds wait for a publication, and this one takes about 15 ms.
_BACKLOG_DELAY_MS: Final = 2  # Lets rounds run between the publications of a backlog.

# Looking up an enum member through its class is slow.
_IDLE: Final = PublisherState.IDLE
_SCHEDULED: Final = PublisherState.SCHEDULED
_WRITING: Final = PublisherState.WRITING


class Publisher:
    """Runs at most one publication at a time on the I/O thread. Used only on the event loop.

    Args:
        yields_to_requests: whether to publish fewer versions while the broker is saturated.
        on_partition_failed: called when a partition of a finished publication is offline.
        on_finished: called after each publication, because a round may be waiting for it.
    """

    def __init__(
        self,
        writer: RoundWriter,
        *,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        commit_clock: CommitClock,
        metrics: RoundMetrics,
        versions_per_second: int,
        yields_to_requests: bool,
        on_partition_failed: Callable[[], None],
        on_finished: Callable[[], None],
    ) -> None:
        self._writer = writer
        self._loop = loop
        self._clock = clock
        self._commit_clock = commit_clock
        self._metrics = metrics
        self._on_partition_failed = on_partition_failed
        self._on_finished = on_finished
        self.state = _IDLE
        """Stays WRITING until every partition has applied its outcome.

        Applying an outcome runs callbacks. If one of them could start a round earlier, a partition that still waits
        for its own outcome would be left out of that round, and a transaction could commit without its marker there.
        """
        self._queued: PublicationQueue[PartitionLog] = PublicationQueue(versions_per_second)
        self._meter = SaturationMeter(writer.processor_s, now_s=loop.time())
        self._yields_to_requests = yields_to_requests
        self._has_backlog = False
        """Whether the last publication was full, so that more partitions may be due already."""
        self._backing_off: set[PartitionLog] = set()
        """Partitions whose last publication failed, until their retry timer fires. They are never in `_queued`."""
        self._unconfirmed: dict[PartitionLog, None] = {}
        """Partitions with committed data that `wait_published` has not yet seen published.

        A stalled partition stays here and is reported by every call. If a second call omitted it, the commit journal
        cleaner would delete the only record of what that partition has committed.
        """

    @property
    def has_work(self) -> bool:
        """Whether a publication is needed, scheduled or running. Partitions that are backing off do not count."""
        return bool(self._queued) or self.state is not _IDLE

    def add_committed(self, partitions: Sequence[PartitionLog]) -> None:
        """Publish the partitions of a finished round soon, and include them in `wait_published`."""
        self._meter.count_round()
        self._unconfirmed.update(dict.fromkeys(partitions))
        self.add(partitions)

    def add(self, partitions: Iterable[PartitionLog]) -> None:
        """Schedule a publication for those of the partitions that have something to publish."""
        queued = self._queued
        for partition in partitions:
            if partition not in queued and partition not in self._backing_off and partition.has_unpublished:
                queued.add(partition, now_s=self._loop.time())
        if queued and self.state is _IDLE:
            self._enter(_SCHEDULED)
            delay_ms = _BACKLOG_DELAY_MS if self._has_backlog else PUBLICATION_DELAY_MS
            self._loop.call_later(delay_ms / 1000, self._publish)

    def publish_if_unscheduled(self) -> None:
        """Publish the queued partitions regardless of the budget, and now unless a publication is under way."""
        self._queued.hurry(now_s=self._loop.time())
        if self._queued and self.state is _IDLE:
            self._enter(_SCHEDULED)
            self._publish()

    def retry_later(self, partition: PartitionLog) -> None:
        """Back off after a failed publication. The committed data stays readable and survives a crash."""
        self._backing_off.add(partition)
        self._queued.discard(partition)
        self._loop.call_later(RETRY_DELAY_MS / 1000, self._retry, partition)

    def forget_deleted(self) -> None:
        """Release deleted partitions. Without a commit journal, no call of `wait_published` would do so."""
        for partition in [each for each in self._unconfirmed if each.failure == DELETED]:
            del self._unconfirmed[partition]

    async def wait_published(self) -> list[PartitionLog] | None:
        """See `CommitScheduler.published`."""
        unconfirmed, self._unconfirmed = self._unconfirmed, {}
        ends = {partition: partition.committed.end_offset for partition in unconfirmed}
        stalled: dict[PartitionLog, None] = {}
        try:
            while ends and not self._writer.is_stopped:
                for partition, end_offset in list(ends.items()):
                    if partition in self._backing_off or partition.failure not in (None, DELETED):
                        stalled[partition] = None
                        del ends[partition]
                    elif partition.table.next_offset >= end_offset or partition.failure == DELETED:
                        del ends[partition]
                if ends:
                    self._queued.hurry(now_s=self._loop.time())
                    await sleep(PUBLICATION_DELAY_MS / 1000)
            return None if self._writer.is_stopped else list(stalled)
        finally:
            self._unconfirmed.update(dict.fromkeys((*ends, *stalled)))

    def _retry(self, partition: PartitionLog) -> None:
        self._backing_off.discard(partition)
        if not self._writer.is_stopped:
            self.add([partition])

    def _publish(self) -> None:
        now_ms, now_s = self._clock.now_ms(), self._loop.time()
        writes: dict[PartitionLog, PartitionWrite] = {}
        is_saturated = self._yields_to_requests and self._meter.is_saturated(now_s=now_s)
        while len(writes) < PARTITIONS_PER_PUBLICATION_MAX:
            partition = self._queued.take(now_s=now_s, is_saturated=is_saturated)
            if partition is None:
                break
            try:
                write = partition.take_publication(now_ms=now_ms, commit_ms=self._commit_clock.advance_to(now_ms))
            except Exception as error:  # noqa: BLE001  it is logged, and the other partitions must still be published
                fail_partition(partition, "preparing a delta version", error)
                continue
            if write is not None:
                writes[partition] = write
                self._queued.charge()
        self._has_backlog = len(writes) == PARTITIONS_PER_PUBLICATION_MAX and bool(self._queued)
        if self._writer.is_stopped or not writes:
            self._enter(_IDLE)
            if not self._writer.is_stopped:
                self.add(())  # Others may be waiting for the budget.
            return
        self._enter(_WRITING)
        self._writer.submit(list(writes.values()), partial(self._finish, writes))

    def _finish(self, writes: dict[PartitionLog, PartitionWrite], outcomes: Sequence[WriteOutcome]) -> None:
        if not self._writer.accept(outcomes):
            return
        now_ms = self._clock.now_ms()
        for (partition, write), outcome in zip(writes.items(), outcomes, strict=True):
            try:
                partition.complete_publication(outcome, now_ms=now_ms)
            except Exception as error:  # noqa: BLE001  it is logged, and the other partitions need their outcomes
                fail_partition(partition, "applying a published delta version", error)
            if isinstance(outcome, WriteFailed | PublishFailed):
                self.retry_later(partition)
            if partition.failure not in (None, DELETED):
                self._on_partition_failed()
            self._metrics.count_versions(write, outcome)
        self._enter(_IDLE)
        self.add(writes)
        self._on_finished()

    def _enter(self, state: PublisherState) -> None:
        if state not in PUBLISHER_TRANSITIONS[self.state]:
            raise illegal_transition(self.state, state)
        self.state = state
