"""The commit scheduler: decides when a round starts, collects its writes, and applies the outcomes.

In flush mode `commit` a round is synced on the I/O thread, one round at a time. Writes that arrive meanwhile form the
next round, after a short linger. A lone client's small round is synced on the event loop instead while the disk is
quick, which saves two thread switches. In `interval` and `none` a round only writes to the page cache. That is faster
than a thread switch, so the round always runs inline on the event loop.

A round takes the pending writes of every partition, or it does not start. The transaction coordinator relies on this:
if one partition were left out, the outcome of a transaction could be acknowledged without its marker there.
"""

import asyncio
import logging
import sys
from asyncio.tasks import sleep
from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial
from operator import attrgetter
from typing import Final

from exactlog.core.model.clock import Clock
from exactlog.core.model.metrics import Registry
from exactlog.storage.commit_clock import CommitClock
from exactlog.storage.engines.port import (
    DurabilityEngine,
    PartitionWrite,
    PublishFailed,
    RoundGuarantee,
    WriteFailed,
    WriteOutcome,
)
from exactlog.storage.group_commit.interval_syncer import IntervalSyncer
from exactlog.storage.group_commit.linger import Linger
from exactlog.storage.group_commit.metrics import RoundMetrics
from exactlog.storage.group_commit.publication_queue import VERSIONS_PER_SECOND
from exactlog.storage.group_commit.publisher import Publisher
from exactlog.storage.group_commit.states import ROUND_TRANSITIONS, PublisherState, SchedulerState, illegal_transition
from exactlog.storage.group_commit.writer import RoundWriter, fail_partition
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.runtime import SYSTEM, Runtime
from exactlog.storage.settings import FlushMode

_logger = logging.getLogger(__name__)


DEFERRED_WRITE_DELAY_MS = 10
"""The longest time that a deferred write waits to share a round before it gets its own."""

SYNCED_ON_LOOP_BYTES_MAX: Final = 32 * 1024
"""A larger round uses the I/O thread, so that its client's next batches are received during the sync."""

_FLUSH_POLL_S: Final = 0.001
_IS_LEADING: Final = attrgetter("is_leading")
_INCOMPLETE: Final = WriteFailed("the group commit was cancelled because one of its partitions failed", 0)

# Looking up an enum member through its class is slow.
_IDLE: Final = SchedulerState.IDLE
_SCHEDULED: Final = SchedulerState.SCHEDULED
_GATHERING: Final = SchedulerState.GATHERING
_WRITING: Final = SchedulerState.WRITING
_PUBLISHING: Final = PublisherState.WRITING


class CommitScheduler:
    """Turns pending writes into committed ones. It owns the publisher and the interval syncer.

    Used only on the event loop.

    Args:
        publishes_in_round: whether every round also publishes its delta versions. Otherwise the publisher does.
        may_sync_on_loop: whether the engine waits only for a local disk, so that a round may block the event loop.
        versions_per_second: the publisher's budget.
        yields_to_requests: whether the publisher uses less of its budget while the broker is saturated.
        on_sync_failed: called once with the reason when a sync fails. After that, no round runs and no pending write
            is acknowledged.
    """

    def __init__(
        self,
        engine: DurabilityEngine,
        *,
        flush_mode: FlushMode,
        publishes_in_round: bool,
        may_sync_on_loop: bool = False,
        versions_per_second: int = VERSIONS_PER_SECOND,
        yields_to_requests: bool = False,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        commit_clock: CommitClock | None = None,
        metrics: Registry,
        on_sync_failed: Callable[[str], None],
        runtime: Runtime = SYSTEM,
    ) -> None:
        self._engine = engine
        self._is_inline = flush_mode is not FlushMode.COMMIT
        self._syncs_on_interval = flush_mode is FlushMode.INTERVAL
        self._publishes_in_round = publishes_in_round
        self._may_sync_on_loop = may_sync_on_loop
        self._loop = loop
        self._clock = clock
        self._commit_clock = commit_clock or CommitClock(clock)
        self._round_ms = 0
        self._metrics = RoundMetrics(metrics)
        self._writer = RoundWriter(
            engine, loop=loop, metrics=self._metrics, on_sync_failed=on_sync_failed, runtime=runtime
        )
        self._syncer = IntervalSyncer(self._writer)
        self._publisher = Publisher(
            self._writer,
            loop=loop,
            clock=clock,
            commit_clock=self._commit_clock,
            metrics=self._metrics,
            versions_per_second=versions_per_second,
            yields_to_requests=yields_to_requests,
            on_partition_failed=self._on_publication_failed_partition,
            on_finished=self._schedule_if_needed,
        )
        self._linger = Linger(loop, self._start_round)

        self._state = _IDLE
        self._dirty: dict[PartitionLog, None] = {}
        """Partitions with pending writes.

        While this or `_gatherers` is not empty, a round is scheduled, or a running round or publication will schedule
        one when it ends. Otherwise a request would wait until some unrelated append happens to start a round.
        """
        self._gatherers: list[Callable[[], None]] = []
        """The callbacks of `before_next_round`. They run before the deferred ones, which write what they decide."""
        self._deferred: list[Callable[[], None]] = []
        """The callbacks of `with_next_round`."""
        self._deferred_timer: asyncio.TimerHandle | None = None
        self.before_write: Callable[[Iterable[PartitionLog]], None] | None = None
        """Receives the partitions of each round after its time was read. What it queues on them joins that round."""
        self._is_incomplete = False
        """Whether the round being assembled has lost a part. If any of its writes is tied, the whole round then fails.

        Example: EndTxn appends its markers while the round is gathered, and the coordinator's partition then fails
        before the outcome is written. Writing the markers alone would expose a transaction that recovery aborts.
        """

        self._is_in_read = False
        """Whether requests from one socket read are being handled. An inline round then waits for `release`."""
        self._last_reader: Hashable = None

        self._uncommitted_bytes = 0
        self._writing_bytes = 0
        self._uncommitted_max = sys.maxsize
        self._pause: Callable[[], None] = _nothing
        self._resume: Callable[[], None] = _nothing
        self._is_paused = False

    @property
    def guarantee(self) -> RoundGuarantee:
        """What a crash can leave of a round that spans partitions."""
        if self._engine.is_atomic_across_partitions:
            return RoundGuarantee.ATOMIC
        return RoundGuarantee.ORDERED if self._is_inline else RoundGuarantee.PER_PARTITION

    def outcome_ms(self) -> int:
        """Return the time for a transaction's outcome. While a round is gathered, that is the time of the round.

        It is not before the time of any record of the transaction, and not after that of any of its markers.
        """
        return self._round_ms if self._state is _GATHERING else self._commit_clock.now_ms()

    def uncommitted_bytes(self) -> int:
        """Return the size of the batches that are appended, and will still be written."""
        return 0 if self._writer.is_stopped else self._uncommitted_bytes

    def next_round_bytes(self) -> int:
        """Return the size of the batches that wait for a round to start."""
        if not self._dirty or self._writer.is_stopped:
            return 0
        return self._uncommitted_bytes - (self._writing_bytes if self._state is _WRITING else 0)

    def bound_uncommitted(self, bytes_max: int, *, pause: Callable[[], None], resume: Callable[[], None]) -> None:
        """Set up backpressure: call `pause` above `bytes_max` uncommitted bytes, and `resume` at half of that."""
        self._uncommitted_max, self._pause, self._resume = bytes_max, pause, resume

    # --- adding work --------------------------------------------------------------------------------------------

    def mark_dirty(self, partition: PartitionLog, size_bytes: int) -> None:
        """Include a partition in the next round. `size_bytes` is the change in its pending bytes."""
        self._dirty[partition] = None
        self._uncommitted_bytes += size_bytes
        self._linger.has_appended = True
        if self._uncommitted_bytes > self._uncommitted_max and not self._is_paused:
            self._is_paused = True
            self._pause()
        if self._state is _IDLE:
            self._schedule()

    def before_next_round(self, gather: Callable[[], None]) -> None:
        """Schedule a round, and call `gather` once just before it collects its writes.

        Whatever the callback appends is in that round. This lets a caller batch many small records.
        """
        self._gatherers.append(gather)
        self._schedule()

    def with_next_round(self, gather: Callable[[], None]) -> None:
        """Like `before_next_round`, but schedule a round only if none starts within `DEFERRED_WRITE_DELAY_MS`.

        Use it for writes that no request is waiting for.
        """
        self._deferred.append(gather)
        if self._deferred_timer is None:
            self._deferred_timer = self._loop.call_later(DEFERRED_WRITE_DELAY_MS / 1000, self._on_deferred_timer)

    def expedite_deferred(self) -> None:
        """Schedule a round for the deferred writes, because a request now waits for one of them."""
        if self._deferred and self._state is not _GATHERING:  # `_gather` is about to call them anyway.
            self._gatherers += self._deferred
            self._deferred = []
            self._schedule()

    def mark_incomplete(self) -> None:
        """Report that a coordinator failed. A round being gathered may now hold markers without their outcome."""
        self._is_incomplete |= self._state is _GATHERING

    def hold(self) -> None:
        """Mark the start of a socket read, so that all of its requests share one round."""
        if self._is_inline:
            self._is_in_read = True
        else:
            self._linger.begin_read()

    def release(self, reader: Hashable) -> None:
        """Mark the end of a socket read from the connection `reader`.

        If the previous read came from the same connection, an inline round starts immediately. Otherwise several
        connections are active, and the round waits for the end of this loop iteration so that they share its cost.
        """
        if not self._is_inline:
            self._linger.end_read()
            return
        self._is_in_read = False
        is_alone, self._last_reader = reader == self._last_reader, reader
        if self._state is not _SCHEDULED:
            return
        if is_alone:
            self._start_round()
        else:
            self._loop.call_soon(self._start_round)

    # --- waiting and stopping -----------------------------------------------------------------------------------

    async def flush(self) -> None:
        """Wait until all appended data is committed, published and, unless the flush mode is `none`, synced."""
        self.expedite_deferred()
        while not self._writer.is_stopped and (self._state is not _IDLE or self._publisher.has_work):
            self.expedite_deferred()
            if self._state is _IDLE:
                self._publisher.publish_if_unscheduled()
            await sleep(_FLUSH_POLL_S)
        while not self._writer.is_stopped and self._syncer.has_work:
            self._syncer.sync()
            await sleep(_FLUSH_POLL_S)

    async def wait_committed(self) -> None:
        """Wait until all appended data is committed. Unlike `flush`, this does not wait for its versions."""
        self.expedite_deferred()
        while not self._writer.is_stopped and (self._state is not _IDLE or self._dirty or self._gatherers):
            await sleep(_FLUSH_POLL_S)

    async def between_rounds[T](self, work: Callable[[], T]) -> T:
        """Run a function on the I/O thread, between two writes. Return its result or raise its exception.

        Raises:
            RuntimeError: the I/O thread has stopped.
        """
        return await self._writer.run(work)

    async def published(self) -> list[PartitionLog] | None:
        """Wait until all data committed so far has a delta version. Deleted topics are skipped.

        Returns:
            The stalled partitions, which are offline or cannot write their versions. None if the scheduler stopped.
        """
        return await self._publisher.wait_published()

    def forget_deleted(self) -> None:
        """Release the partitions of deleted topics, so that their memory can be freed."""
        self._publisher.forget_deleted()

    def sync(self) -> None:
        """Start the periodic sync of flush mode `interval`, unless the previous one is still running."""
        self._syncer.sync()

    def stop(self) -> None:
        """Start no more rounds. A running round is written to the end, but its waiters are not notified."""
        self._writer.stop()

    # --- scheduling ---------------------------------------------------------------------------------------------

    def _enter(self, state: SchedulerState) -> None:
        if state not in ROUND_TRANSITIONS[self._state]:
            raise illegal_transition(self._state, state)
        self._state = state

    def _schedule(self) -> None:
        self._linger.has_appended = True
        if self._state is _IDLE:
            self._enter(_SCHEDULED)
            if not self._is_inline:
                self._linger.wait()
            elif not self._is_in_read:
                self._loop.call_soon(self._start_round)

    def _schedule_if_needed(self) -> None:
        if self._dirty or self._gatherers:
            self._schedule()

    def _on_deferred_timer(self) -> None:
        self._deferred_timer = None
        self.expedite_deferred()

    def _on_publication_failed_partition(self) -> None:
        # An inline round may already be gathered and waiting for this publication. It has just lost a partition.
        self._is_incomplete |= self._is_inline

    # --- one round ----------------------------------------------------------------------------------------------

    def _start_round(self) -> None:
        """Start a round if one is needed and possible. Wake-ups are never cancelled, so this call may be stale."""
        state = self._state
        if state is not _SCHEDULED and (state is not _IDLE or not (self._dirty or self._gatherers)):
            return
        is_publishing = self._publisher.state is _PUBLISHING
        if self._writer.is_stopped or (is_publishing and not self._is_inline):
            if state is _SCHEDULED:
                self._enter(_IDLE)  # The I/O thread is busy. The end of the publication schedules the round again.
            return
        self._gather()
        if is_publishing and any(partition.waits_for_publication for partition in self._dirty):
            return  # An inline round may overlap a publication, but only if all of its partitions can take part.
        partitions, writes = self._take_writes()
        is_incomplete, self._is_incomplete = self._is_incomplete, False
        if not writes:
            self._schedule_if_needed()  # A callback may have registered for the following round.
        elif is_incomplete and any(write.is_tied for write in writes):
            self._finish_round(partitions, writes, [_INCOMPLETE] * len(writes))
        elif self._is_inline:
            self._finish_round(partitions, writes, self._writer.write(writes))
        else:
            self._enter(_WRITING)
            self._writing_bytes = self._uncommitted_bytes
            if self._syncs_on_loop():
                self._finish_round(partitions, writes, self._writer.write(writes))
            else:
                self._writer.submit(writes, partial(self._finish_round, partitions, writes))

    def _syncs_on_loop(self) -> bool:
        return (
            self._may_sync_on_loop
            and not self._linger.is_burst
            and self._uncommitted_bytes <= SYNCED_ON_LOOP_BYTES_MAX
            and self._writer.is_quick_and_idle
        )

    def _gather(self) -> None:
        """Run the callbacks that append to this round."""
        self._enter(_GATHERING)
        self._round_ms = self._commit_clock.now_ms()
        if self._gatherers:
            gatherers, self._gatherers = self._gatherers, []
            _call_all(gatherers)
        # Deferred callbacks get two passes, because a callback of the first pass can make a coordinator decide more
        # records (a failed append notifies its waiters, for example). Those belong in this round, and
        # `expedite_deferred` schedules nothing while gathering. The passes are bounded so that the round always starts.
        if self._deferred:
            self._call_deferred()
            if self._deferred:
                self._call_deferred()
        if self.before_write is not None:
            self.before_write(self._dirty)
        self._enter(_IDLE)

    def _call_deferred(self) -> None:
        deferred, self._deferred = self._deferred, []
        _call_all(deferred)

    def _take_writes(self) -> tuple[list[PartitionLog], list[PartitionWrite]]:
        """Collect the partitions of the round and their writes, leading partitions first."""
        dirty, self._dirty = self._dirty, {}
        partitions: list[PartitionLog] = []
        writes: list[PartitionWrite] = []
        without_write: list[PartitionLog] = []
        for partition in sorted(dirty, key=_IS_LEADING, reverse=True):
            try:
                write = partition.take_write(now_ms=self._round_ms)
            except Exception as error:  # noqa: BLE001  it is logged, and the partition's waiters get an error
                fail_partition(partition, "preparing a group commit", error)
                self._is_incomplete = True
                continue
            if write is None:
                without_write.append(partition)
            else:
                partitions.append(partition)
                writes.append(write)
        if without_write and not self._publishes_in_round:
            self._publisher.add(without_write)  # A table change needs a version but has no data.
        return partitions, writes

    def _finish_round(
        self, partitions: Sequence[PartitionLog], writes: Sequence[PartitionWrite], outcomes: Sequence[WriteOutcome]
    ) -> None:
        if self._state is _WRITING:
            self._enter(_IDLE)
        if not self._writer.accept(outcomes):
            return
        self._metrics.count_round(writes, outcomes)
        now_ms = self._clock.now_ms()
        for partition, write, outcome in zip(partitions, writes, outcomes, strict=True):
            self._uncommitted_bytes -= write.size_bytes
            try:
                partition.complete_write(outcome, now_ms=now_ms)
            except Exception as error:  # noqa: BLE001  it is logged, and the other partitions need their outcomes
                fail_partition(partition, "applying a group commit", error)
            if isinstance(outcome, PublishFailed):
                self._publisher.retry_later(partition)
        if self._syncs_on_interval:
            self._syncer.add(partitions)
        if not self._publishes_in_round:
            self._publisher.add_committed(partitions)
        if self._is_paused and self._uncommitted_bytes <= self._uncommitted_max // 2:
            self._is_paused = False
            self._resume()
        if self._dirty or self._gatherers:
            self._schedule_following_round()

    def _schedule_following_round(self) -> None:
        if self._is_inline:
            self._start_round()
            return
        if self._state is _IDLE:
            self._enter(_SCHEDULED)
        self._linger.wait_after_burst()


def _call_all(callbacks: Iterable[Callable[[], None]]) -> None:
    for callback in callbacks:
        try:
            callback()
        except Exception:  # The round also carries the writes of other callers.
            _logger.exception("a callback failed to add its records to a group commit")


def _nothing() -> None:
    pass
