"""Chooses a node's commit engine and manages its commit journal.

A commit journal left by an earlier run is always replayed first, whichever engine is configured now.
"""

import asyncio
import logging
import sys
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from functools import partial
from typing import Protocol
from uuid import UUID

from exactlog.broker.timers import Timers
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.concurrency.held_tasks import start_task
from exactlog.core.deltalog.commit_journal_format import JOURNAL_DIRECTORY
from exactlog.core.deltalog.log_path import parse_partition_directory_name, print_partition_directory_name
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.storage.commit_clock import CommitClock
from exactlog.storage.engines.commit_journal import CommitJournal
from exactlog.storage.engines.commit_journal_engine import CommitJournalEngine
from exactlog.storage.engines.commit_journal_replay import remove_replayed_files, replay_commit_journal
from exactlog.storage.engines.commit_times_file import CommitTimesFile, TimeRecordingEngine
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import DurabilityEngine
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.group_commit.commit_journal_cleaner import CommitJournalCleaner
from exactlog.storage.group_commit.scheduler import CommitScheduler

_logger = logging.getLogger(__name__)

_CLEANUP_INTERVAL_MS = 1_000
_CLOCK_BEHIND_WARNING_MS = 1_000


class ClosableEngine(DurabilityEngine, Protocol):
    """An engine that may own threads."""

    def close(self) -> None:
        """Wait for the threads to exit."""


class Durability:
    """A node's commit engine and the cleaner of its commit journal.

    Attributes:
        is_journaled: whether group commits are written to a commit journal.
        engine: executes the group commits.
        redone: the result of replaying the commit journal of the previous run.
        commit_clock: continues from the latest time that the previous run stored.

    Raises:
        DamageError: acknowledged group commits cannot be read from the commit journal.
    """

    def __init__(
        self, filesystem: Filesystem, root: str, open_files: OpenFiles, clock: Clock, *, is_journaled: bool
    ) -> None:
        self._filesystem = filesystem
        self._root = root
        self.redone = replay_commit_journal(filesystem, root)
        self.commit_clock = CommitClock(clock, self.redone.latest_ms)
        self._times = CommitTimesFile(filesystem, root, self.redone.times_file)
        behind_ms = self.redone.latest_ms - clock.now_ms()
        if behind_ms > _CLOCK_BEHIND_WARNING_MS:
            _logger.warning("the clock is %d ms behind the log, so new writes get the log's latest time", behind_ms)
        self.is_journaled = is_journaled
        self.engine: ClosableEngine = FilesEngine(filesystem, open_files)
        self._cleaner: CommitJournalCleaner | None = None
        self._opening: asyncio.Task[None] | None = None
        if is_journaled:
            filesystem.make_directories(f"{root}/{JOURNAL_DIRECTORY}")  # PartitionStore.prepare syncs the name
            redone = self.redone
            journal = CommitJournal(filesystem, root, number=redone.next_number, sequence=redone.next_sequence)
            self.engine = CommitJournalEngine(filesystem, open_files, journal)

    def engine_that_stores_times(self) -> DurabilityEngine:
        """Return the engine for the group commits of a data directory."""
        if isinstance(self.engine, CommitJournalEngine):
            return self.engine
        return TimeRecordingEngine(self.engine, self._times)

    def watch_versions(self, topics: TopicRegistry) -> None:
        """Let `commit.times` drop the rows of published records and of deleted topics."""
        self._times.published_end = partial(_published_end, topics)

    def _save_time(self) -> None:
        """Store the latest time, because the commit journal file that has it is about to be deleted."""
        self._times.rewrite(self.commit_clock.latest_ms, durable=True)

    def start(
        self,
        topics: TopicRegistry,
        scheduler: CommitScheduler,
        *,
        executor: Executor,
        timers: Timers,
        clock: Clock,
        on_sync_failed: Callable[[str], None],
        is_disk_tight: Callable[[], bool],
    ) -> None:
        """Start removing commit journal files that are no longer needed, beginning with the previous run's."""
        if isinstance(self.engine, CommitJournalEngine):
            self._cleaner = CommitJournalCleaner(
                self.engine,
                scheduler,
                filesystem=self._filesystem,
                root=self._root,
                unopened=lambda: list(self.redone.tails),
                save_time=self._save_time,
                is_disk_tight=is_disk_tight,
                executor=executor,
                clock=clock,
                on_sync_failed=on_sync_failed,
            )
        remove_replayed = partial(self._finish_redone, topics, executor, on_sync_failed)
        if self.redone.files:
            self._opening = start_task(remove_replayed())
        if self._cleaner is not None:
            self._schedule_cleanup(self._cleaner, remove_replayed, timers)

    def _schedule_cleanup(
        self, cleaner: CommitJournalCleaner, remove_replayed: Callable[[], Coroutine[None, None, None]], timers: Timers
    ) -> None:
        def tick() -> None:
            timers.set(cleaner, _CLEANUP_INTERVAL_MS, tick)
            if not self.redone.files:
                cleaner.poll()
            elif self._opening is None or self._opening.done():  # the previous run's files must be removed first
                self._opening = start_task(remove_replayed())

        timers.set(cleaner, _CLEANUP_INTERVAL_MS, tick)

    async def flush_commit_journal(self) -> bool:
        """Delete the commit journal's copy of everything that is committed. Return whether that succeeded."""
        if self._opening is not None:
            await asyncio.wait([self._opening])
        return not self.redone.files and (self._cleaner is None or await self._cleaner.flush())

    async def finish(self) -> None:
        """Sync all journaled writes to their final files. Call this after the last write."""
        if self._opening is not None:
            await asyncio.wait([self._opening])
        if self._cleaner is not None and not self.redone.files:
            await self._cleaner.finish()

    def close(self) -> None:
        """Stop the engine's threads."""
        if self._opening is not None:
            self._opening.cancel()
        self.engine.close()

    async def _finish_redone(
        self, topics: TopicRegistry, executor: Executor, on_sync_failed: Callable[[str], None]
    ) -> None:
        """Open each replayed partition, which publishes its replayed records, then remove the old journal files."""
        tails = self.redone.tails
        for topic in topics.topics():
            for index in range(topic.partition_count):
                if print_partition_directory_name(topic.name, index) in tails:
                    await topics.open(topic.name, index)
        unopened = sorted(tails)
        if unopened:
            _logger.error(
                "the commit journal keeps the records of these partitions, which cannot be opened: %s", unopened
            )
            if self._cleaner is None:
                return
        loop = asyncio.get_running_loop()
        try:
            if self._cleaner is not None:
                for number in self.redone.files:
                    await self._cleaner.keep(number, unopened)
                await loop.run_in_executor(executor, self._save_time)
            await loop.run_in_executor(executor, remove_replayed_files, self._filesystem, self._root, self.redone)
        except SyncFailedError as error:
            on_sync_failed(f"the commit journal: {error}")
        except (OSError, DecodeError, DamageError) as error:
            _logger.error("cannot remove commit journal files that are no longer needed: %s", error)


def _published_end(topics: TopicRegistry, directory: str, topic_id: str) -> int:
    """Return an offset below which a partition's records need no new version. Any thread may call this."""
    topic = topics.by_id(UUID(topic_id))
    name = parse_partition_directory_name(directory)
    if topic is None or name is None:
        return sys.maxsize
    partition = topics.open_partition(topic.name, name.partition)
    return 0 if partition is None else partition.table.next_offset
