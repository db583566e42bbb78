"""Reports a wrong clock, and records in each affected table which of its stored times are wrong.

Stored times turn out to be wrong in two ways:

- The broker's clock follows a jump. The times since it was last known to be right are then wrong.
- The clock is behind the log, so that all writes get the log's latest time. That time is wrong for them. The earlier
  times that are still in the future are wrong too, unless the mistake is the clock's. Recording them cannot be undone,
  so a long range waits for an hour. Until then, a reader sees by its own clock that they are in the future.
"""

import asyncio
import logging
from typing import Final

from msgspec.structs import replace

from exactlog.broker.publish_batch import PublishBatch
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.deltalog.timestamps import parse_timestamp
from exactlog.core.deltalog.wrong_times import TimeRange, is_ahead, merge_ranges
from exactlog.core.model.clock import Clock
from exactlog.core.model.metrics import Registry
from exactlog.storage.commit_clock import CommitClock
from exactlog.storage.guarded_clock import SETTLE_AFTER_MS, GuardedClock, is_in_doubt, possible_times_ms
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.partition.pending_versions import TableChange

_logger = logging.getLogger(__name__)

_SEE_MANUAL: Final = "see 'Wrong clock' in docs/operations.md"


class ClockWatch:
    """Watches the clock of one broker. Call `check` regularly on its event loop.

    Attributes:
        wrong_times: all ranges that were found since the broker started.
    """

    def __init__(
        self, clock: Clock, commit_clock: CommitClock, topics: TopicRegistry, metrics: Registry, *, is_follower: bool
    ) -> None:
        self.wrong_times: tuple[TimeRange, ...] = ()
        self._clock = clock
        self._commit_clock = commit_clock
        self._topics = topics
        self._may_write = not is_follower
        self._started_at_ms = clock.monotonic_ms()
        self._right_until_ms = max(clock.now_ms(), commit_clock.latest_ms)
        self._step_count = clock.step_count if isinstance(clock, GuardedClock) else 0
        self._was_in_doubt = False
        self._behind_since_ms: int | None = None
        self._held: TimeRange | None = None
        """The wrong range in which new writes fall, while the clock is behind the log."""
        self._unrecorded: list[TimeRange] = []
        self._recording: asyncio.Task[None] | None = None
        metrics.gauge(
            "exactlog_clock_jump_seconds",
            "The size of a jump of the system clock that is less than an hour old, or 0.",
            read=lambda: self.jump_ms() / 1000,
        )
        metrics.gauge(
            "exactlog_stored_time_ahead_seconds",
            "How far the log's latest time is ahead of the broker's clock.",
            read=lambda: self.stored_ahead_ms() / 1000,
        )

    def jump_ms(self) -> int:
        """Return the size of the jump that is in doubt, or 0. A jump into the past is negative."""
        match possible_times_ms(self._clock):
            case [_, system_ms, settled_ms]:
                return system_ms - settled_ms
            case _:
                return 0

    def stored_ahead_ms(self) -> int:
        """Return how far the log's latest time is ahead of the clock."""
        return max(0, self._commit_clock.latest_ms - self._clock.now_ms())

    def check(self) -> None:
        """Read the clock, and start to record the wrong times that this reveals."""
        clock = self._clock
        if not isinstance(clock, GuardedClock):
            return
        self._log_doubt()
        if not self._may_write:
            return
        self._check_steps(clock)
        self._check_behind_log()
        if self._recording is None or self._recording.done():
            self._recording = asyncio.ensure_future(self._record_all())

    async def flush(self) -> None:
        """Record all wrong times that can be known now."""
        if self._recording is not None:
            await asyncio.wait([self._recording])
        self.check()
        if self._recording is not None:
            await asyncio.wait([self._recording])

    async def finish(self) -> None:
        """Flush and stop, so that no version is queued afterwards."""
        await self.flush()
        self.stop()

    def stop(self) -> None:
        self._may_write = False
        if self._recording is not None:
            self._recording.cancel()

    def _log_doubt(self) -> None:
        jump_ms = self.jump_ms()
        if jump_ms and not self._was_in_doubt:
            _logger.warning(
                "the system clock has jumped by %+d s; stored times follow it after ten minutes, and deletion after an "
                "hour; %s",
                round(jump_ms / 1000),
                _SEE_MANUAL,
            )
        elif self._was_in_doubt and not jump_ms:
            _logger.warning("the broker trusts the system clock again")
        self._was_in_doubt = bool(jump_ms)

    def _check_steps(self, clock: GuardedClock) -> None:
        now_ms = clock.now_ms()
        latest_ms = self._commit_clock.latest_ms
        # A jump soon after startup is often a correction, and then no time of this run was right.
        is_proven = clock.monotonic_ms() - self._started_at_ms >= SETTLE_AFTER_MS
        if clock.step_count != self._step_count:
            self._step_count = clock.step_count
            self._behind_since_ms = None  # It was a time of the abandoned clock.
            self._add((self._right_until_ms, max(self._right_until_ms, clock.before_step_ms, latest_ms)))
        elif is_proven and not is_in_doubt(clock):
            self._right_until_ms = max(now_ms, latest_ms)

    def _check_behind_log(self) -> None:
        now_ms = self._clock.now_ms()
        latest_ms = self._commit_clock.latest_ms
        if not is_ahead(latest_ms, now_ms=now_ms):
            if self._held is not None:
                self._add(self._held)  # for the writes since the last check
            self._behind_since_ms = None
            self._held = None
            return
        if self._behind_since_ms is None:
            self._behind_since_ms = now_ms
            _logger.error("the log's latest time is %d s in the future; %s", (latest_ms - now_ms) // 1000, _SEE_MANUAL)
        is_short = latest_ms - now_ms <= SETTLE_AFTER_MS
        has_lasted = now_ms - self._behind_since_ms >= SETTLE_AFTER_MS and not is_in_doubt(self._clock)
        held = (self._behind_since_ms if is_short or has_lasted else latest_ms, latest_ms)
        if held != self._held:
            self._held = held
            self._add(held)

    def _add(self, wrong: TimeRange) -> None:
        self._unrecorded.append(wrong)
        self.wrong_times = merge_ranges([*self.wrong_times, wrong])

    async def _record_all(self) -> None:
        ranges = self._unrecorded
        self._unrecorded = []
        if ranges:
            for topic in self._topics.topics():
                for index in range(topic.partition_count):
                    await self._topics.open(topic.name, index)
        if self._held is not None:
            ranges.append(self._held)
        now_ms = self._clock.now_ms()
        changed = PublishBatch()
        for partition in self._topics.open_partitions():
            if _record(partition, ranges, now_ms=now_ms):
                await changed.add(partition)
        await changed.wait()


def _record(partition: PartitionLog, ranges: list[TimeRange], *, now_ms: int) -> bool:
    """Store the ranges in which a partition may have been written. Return whether that creates a version."""
    metadata = partition.pending_metadata
    if metadata is None or not (ranges or metadata.wrong_times) or partition.storage_error is not None:
        return False
    published_ms = parse_timestamp(partition.table.timestamp)
    has_unpublished = bool(partition.unpublished_times)
    recorded = metadata.wrong_times or ()
    wrong = merge_ranges([*recorded, *(each for each in ranges if has_unpublished or each[0] <= published_ms)])
    # Reads stay ambiguous until a version with a right time follows, so an idle table gets an empty one.
    needs_right_time = bool(wrong) and published_ms <= wrong[-1][1] < now_ms
    if wrong == recorded and not needs_right_time:
        return False
    partition.change(TableChange(metadata=replace(metadata, wrong_times=wrong)))
    return True
