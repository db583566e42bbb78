"""Runs the writers of dead letters, and checks the windows of share groups against their logs."""

import asyncio
import logging
from functools import partial
from itertools import takewhile
from typing import Final
from uuid import UUID
from weakref import WeakKeyDictionary

from exactlog.broker.handling.share_reads import read_for_share
from exactlog.broker.handling.share_shard import ShareShard
from exactlog.broker.handling.share_starts import deliverable_end, start_window
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.services import BrokerServices
from exactlog.broker.shares.dead_letters import DeadLetterWriter
from exactlog.broker.topics.topic_registry import Topic
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.window import ShareWindow
from exactlog.core.model.errors import ExactlogError, KafkaError
from exactlog.storage.fs.cached_reads import when_cached
from exactlog.storage.partition.partition_log import PartitionLog

_logger = logging.getLogger(__name__)

RETRY_MS: Final = 1_000
_SKIP_BYTES_MAX: Final = 64 * 1024  # for each partition and check
_WRITERS_MAX: Final = 16  # at a time; each holds about one batch in memory


class ShareTasks:
    """The background tasks of all share groups."""

    def __init__(self, broker: BrokerServices) -> None:
        self._broker = broker
        self._failures = broker.groups.share_sessions.failures
        self._writers: dict[SharePartition, asyncio.Task[None]] = {}
        self._slots = asyncio.Semaphore(_WRITERS_MAX)
        self._checking: asyncio.Task[None] | None = None
        self._is_stopped = False
        self._inspected_ends: WeakKeyDictionary[ShareWindow, int] = WeakKeyDictionary()

    def stop(self) -> None:
        """Cancel all tasks for good. The stored intents make that safe at any point."""
        self._is_stopped = True
        for task in (self._checking, *self._writers.values()):
            if task is not None:
                task.cancel()

    # --- dead letters ---

    def start_writer(self, share_partition: tuple[str, UUID, int]) -> None:
        """Write a share partition's dead letters, unless a task already does."""
        key = SharePartition(*share_partition)
        if key not in self._writers and not self._is_stopped:
            self._writers[key] = start_task(self._write_all(key))

    async def _write_all(self, key: SharePartition) -> None:
        try:
            has_more = True
            while has_more:
                async with self._slots:
                    has_more = await self._write_some(key)
                self._failures.blocked.pop(key, None)
        except (ExactlogError, OSError) as error:
            self._failures.block(key, str(error))
            self._broker.timers.set((self, key), RETRY_MS, partial(self.start_writer, key))
        except Exception:  # the next check starts another writer
            _logger.exception("share group %r: cannot write dead letters", key.group_id)
            self._failures.block(key, "an internal error occurred; see the broker's log")
        finally:
            del self._writers[key]

    async def _write_some(self, key: SharePartition) -> bool:
        """Return False if nothing was left to do."""
        shard = await ShareShard.load(key.group_id, self._broker)
        window = shard.machine.window(key)
        source = self._broker.topics.by_id(key.topic_id)
        if window is None or source is None or not _needs_writer(window):
            return False
        await DeadLetterWriter(shard, key, window, source).advance()
        return True

    # --- the periodic check ---

    def start_check(self) -> None:
        """Check all windows, unless the previous check is still running."""
        if self._checking is None or self._checking.done():
            self._checking = start_task(self._check_all())

    async def _check_all(self) -> None:
        for runner in (await self._broker.groups.load_each()).runners:
            machine = runner.machine.shares
            if machine is None:
                continue
            async for group_id in in_turns(list(machine.groups)):
                try:
                    await self._check_group(ShareShard(group_id, self._broker, runner, machine))
                except KafkaError as error:  # the coordinator has logged the cause
                    _logger.debug("share group %r will be checked again: %s", group_id, error)

    async def _check_group(self, shard: ShareShard) -> None:
        group = shard.machine.groups.get(shard.group_id)
        for topic_id in [] if group is None else list(group.windows):
            topic = self._broker.topics.by_id(topic_id)
            if topic is not None:
                async for index in in_turns(range(topic.partition_count)):
                    await self._check_partition(shard, topic, index)

    async def _check_partition(self, shard: ShareShard, topic: Topic, index: int) -> None:
        """Notice without any fetch that records have expired, or that a restart has interrupted their letters."""
        key = SharePartition(shard.group_id, topic.topic_id, index)
        window = shard.machine.window(key)
        if window is not None and _needs_writer(window):
            self.start_writer(key)
        log = self._broker.topics.open_partition(topic.name, index)  # a closed partition loses no records
        if log is None or self._broker.topics.by_id(topic.topic_id) is None:
            return
        if window is None:
            # An added partition needs a window before its first records expire.
            if index >= shard.machine.first_partition_count(key, topic.partition_count):
                await start_window(shard, topic, log)
                await shard.committed()
        elif window.start_offset < log.log_start_offset:
            fit = partial(ShareWindow.fit, log_start=log.log_start_offset, log_end=log.high_watermark)
            shard.decide(partial(shard.machine.change_window, key, fit))
        else:
            await self._skip_markers(shard, key, window, log)

    async def _skip_markers(
        self, shard: ShareShard, key: SharePartition, window: ShareWindow, log: PartitionLog
    ) -> None:
        """Finish the markers and aborted batches that follow a window, as the next fetch would.

        Without workers there is no such fetch, and after their deletion these offsets would count as expired jobs.
        """
        config = shard.config()
        offsets = range(window.end_offset, deliverable_end(log, config))
        if not offsets or self._inspected_ends.get(window) == offsets.start:
            return
        self._inspected_ends[window] = offsets.start  # so that a waiting job is read only once

        def find_end() -> int | None:
            # This runs again after each wait for the disk, in which a fetch, a reset or a deletion may have happened.
            is_current = shard.machine.window(key) is window and window.end_offset == offsets.start
            if not is_current or log.failure is not None or offsets.start < log.log_start_offset:
                return None
            skips_aborted = config.share_isolation_level == "read_committed"
            found = read_for_share(
                log.committed, offsets, bytes_max=_SKIP_BYTES_MAX, is_first=True, skips_aborted=skips_aborted
            )
            skipped = takewhile(lambda batch: not batch.is_deliverable, found.batches)
            return max((batch.end for batch in skipped), default=None)

        if (end := await when_cached(find_end)) is not None:
            shard.decide(partial(shard.machine.change_window, key, partial(ShareWindow.skip_undeliverable, end=end)))


def _needs_writer(window: ShareWindow) -> bool:
    return window.intent is not None or bool(window.failed())
