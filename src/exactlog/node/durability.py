"""Chooses a node's commit engine and manages its commit journal.

A commit journal left by an earlier run is always replayed first, whichever engine is configured now.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from functools import partial
from typing import Protocol

from exactlog.broker.timers import Timers
from exactlog.broker.topics.topic_registry import TopicRegistry
from exactlog.core.deltalog.commit_journal_format import JOURNAL_DIRECTORY
from exactlog.core.deltalog.log_path import print_partition_directory_name
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.storage.engines.commit_journal import CommitJournal
from exactlog.storage.engines.commit_journal_engine import CommitJournalEngine
from exactlog.storage.engines.commit_journal_replay import remove_replayed_files, replay_commit_journal
from exactlog.storage.engines.files_engine import FilesEngine
from exactlog.storage.engines.port import DurabilityEngine
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.group_commit.commit_journal_cleaner import CommitJournalCleaner
from exactlog.storage.group_commit.scheduler import CommitScheduler

_logger = logging.getLogger(__name__)

_CLEANUP_INTERVAL_MS = 1_000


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

    Raises:
        DamageError: acknowledged group commits cannot be read from the commit journal.
    """

    def __init__(self, filesystem: Filesystem, root: str, open_files: OpenFiles, *, is_journaled: bool) -> None:
        self._filesystem = filesystem
        self._root = root
        self.redone = replay_commit_journal(filesystem, root)
        self.is_journaled = is_journaled
        self.engine: ClosableEngine = FilesEngine(filesystem, open_files)
        self._cleaner: CommitJournalCleaner | None = None
        self._opening: asyncio.Task[None] | None = None
        if is_journaled:
            filesystem.make_directories(f"{root}/{JOURNAL_DIRECTORY}")  # PartitionStore.prepare syncs the name
            redone = self.redone
            journal = CommitJournal(filesystem, root, number=redone.next_number, sequence=redone.next_sequence)
            self.engine = CommitJournalEngine(filesystem, open_files, journal)

    def start(
        self,
        topics: TopicRegistry,
        scheduler: CommitScheduler,
        *,
        executor: Executor,
        timers: Timers,
        clock: Clock,
        on_sync_failed: Callable[[str], None],
    ) -> None:
        """Start removing commit journal files that are no longer needed, beginning with the previous run's."""
        if isinstance(self.engine, CommitJournalEngine):
            self._cleaner = CommitJournalCleaner(
                self.engine,
                scheduler,
                filesystem=self._filesystem,
                root=self._root,
                unopened=lambda: list(self.redone.tails),
                executor=executor,
                clock=clock,
                on_sync_failed=on_sync_failed,
            )
        remove_replayed = partial(self._finish_redone, topics, executor, on_sync_failed)
        if self.redone.files:
            self._opening = asyncio.ensure_future(remove_replayed())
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
                self._opening = asyncio.ensure_future(remove_replayed())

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
            await loop.run_in_executor(executor, remove_replayed_files, self._filesystem, self._root, self.redone)
        except SyncFailedError as error:
            on_sync_failed(f"the commit journal: {error}")
        except (OSError, DecodeError, DamageError) as error:
            _logger.error("cannot remove commit journal files that are no longer needed: %s", error)
