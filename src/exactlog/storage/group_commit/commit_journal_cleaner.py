"""Deletes commit journal files in the background, oldest first.

The current file is ended when it reaches a size or age limit, which keeps replay at startup short. The cleaner then
waits until the file's data has delta versions, syncs the partition files, and deletes it. Data of stalled partitions is
first copied to the current file (`commit_journal_carryover`).
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection
from concurrent.futures import Executor
from functools import partial

from exactlog.concurrency.held_tasks import start_task
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.storage.engines.commit_journal_carryover import read_carryover
from exactlog.storage.engines.commit_journal_engine import CommitJournalEngine, TouchedFiles
from exactlog.storage.fs.atomic_write import SyncFailedError
from exactlog.storage.fs.filesystem import Filesystem
from exactlog.storage.group_commit.scheduler import CommitScheduler

_logger = logging.getLogger(__name__)

FILE_AGE_MS_MAX = 30_000


class CommitJournalCleaner:
    """The commit journal cleaner. Used only on the event loop, which must call `poll` periodically.

    Args:
        root: the data directory.
        unopened: returns the directory names of partitions that have replayed data but are not open.
        save_time: stores the broker's latest time elsewhere. It is called on a thread before a file is deleted.
        is_disk_tight: returns whether the disk is nearly full. Each poll then ends the file.
        on_sync_failed: called with the reason when a sync fails. Durability can no longer be guaranteed after that.
    """

    def __init__(
        self,
        engine: CommitJournalEngine,
        scheduler: CommitScheduler,
        *,
        filesystem: Filesystem,
        root: str,
        unopened: Callable[[], Collection[str]],
        save_time: Callable[[], None] = lambda: None,
        is_disk_tight: Callable[[], bool] = lambda: False,
        executor: Executor,
        clock: Clock,
        on_sync_failed: Callable[[str], None],
    ) -> None:
        self._engine = engine
        self._filesystem = filesystem
        self._root = root
        self._unopened = unopened
        self._save_time = save_time
        self._is_disk_tight = is_disk_tight
        self._scheduler = scheduler
        self._executor = executor
        self._clock = clock
        self._on_sync_failed = on_sync_failed
        self._ended: deque[TouchedFiles] = deque()
        self._carried: dict[int, dict[str, int]] = {}
        """For each ended file and partition, the last sequence number that has been carried over."""
        self._began_ms: int | None = None
        self._running: asyncio.Task[bool] | None = None
        self._is_finishing = False
        """Set at shutdown, so that `poll` starts no second cleanup concurrently with `finish`.

        `published` reports a stalled partition to only one of two concurrent callers. The other would delete the file
        without carrying that partition's data over, and so lose its only copy.
        """
        self._has_failed = False
        """Set after a failed sync, which must never be retried."""

    def poll(self) -> None:
        """End the current file if it is due, and start deleting the ended files."""
        if self._is_finishing or (self._running is not None and not self._running.done()):
            return
        is_due = self._is_due()
        if is_due or self._ended:
            self._running = start_task(self._clean(ends_file=is_due))

    def _is_due(self) -> bool:
        if self._engine.is_file_empty:
            self._began_ms = None
            return False
        now_ms = self._clock.monotonic_ms()
        if self._began_ms is None:
            self._began_ms = now_ms
        return self._engine.is_file_full or self._is_disk_tight() or now_ms - self._began_ms >= FILE_AGE_MS_MAX

    async def flush(self) -> bool:
        """End the current file and delete all ended ones now. Return whether that succeeded."""
        while self._running is not None and not self._running.done():
            await asyncio.wait([self._running])
        if self._is_finishing:
            return False
        running = self._running = start_task(self._clean(ends_file=True))
        return await asyncio.shield(running)

    async def finish(self) -> None:
        """Delete all files at shutdown, after syncing their data in the partitions. No round may be in flight."""
        self._is_finishing = True
        if self._running is not None:
            await asyncio.wait([self._running])
        await self._clean(ends_file=True)

    async def _clean(self, *, ends_file: bool) -> bool:
        """Return whether every ended file is deleted."""
        if self._has_failed:
            return False
        try:
            if ends_file:
                await self._end_file()
            await self._delete_ended_files()
        except SyncFailedError as error:
            self._has_failed = True
            self._on_sync_failed(f"the commit journal: {error}")
        except (OSError, DecodeError, DamageError) as error:  # Nothing is lost, and the next `poll` retries.
            _logger.error("cannot delete a commit journal file, will retry: %s", error)
        else:
            return not self._ended
        return False

    async def _end_file(self) -> None:
        ended = await self._scheduler.between_rounds(self._engine.end_file)
        self._began_ms = None
        if ended is not None:
            self._ended.append(ended)

    async def _delete_ended_files(self) -> None:
        loop = asyncio.get_running_loop()
        while self._ended:
            stalled = await self._scheduler.published()
            if stalled is None:  # The broker is stopping. The next startup publishes the missing versions.
                return
            part = self._ended[0]
            assert part.number is not None
            names = {partition.directory.rpartition("/")[2] for partition in stalled}
            await self.keep(part.number, names.union(self._unopened()))
            await loop.run_in_executor(self._executor, self._save_time)
            await loop.run_in_executor(self._executor, self._engine.settle, part)
            self._ended.popleft()
            self._carried.pop(part.number, None)

    async def keep(self, number: int, directories: Collection[str]) -> None:
        """Copy the data of some partitions from file `number` to the current file, skipping what was already copied.

        Raises:
            SyncFailedError: it is unknown whether the copy is durable.
            OSError, DecodeError, DamageError: some or all of the data could not be read or written.
        """
        if not directories:
            return
        loop = asyncio.get_running_loop()
        carried = self._carried.setdefault(number, {})
        wanted = {directory: carried.get(directory, 0) for directory in directories}
        rounds = read_carryover(self._filesystem, self._root, number, wanted)
        while (found := await loop.run_in_executor(self._executor, next, rounds, None)) is not None:
            await self._scheduler.between_rounds(partial(self._engine.keep, found.round, found.content))
            for directory in wanted:
                carried[directory] = max(carried.get(directory, 0), found.last_sequence)
