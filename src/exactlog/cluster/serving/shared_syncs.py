"""Group commit for a leader's storage jobs, such as recoveries, checkpoints and packs.

A sync is a round trip to the disks of all members. If each job waited for its own, a thousand partitions would need a
thousand entries in a row. Instead, a job only queues its changes, and its result is held back until an entry has them.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from contextlib import suppress
from typing import Final

from exactlog.cluster.errors import DeposedError
from exactlog.cluster.serving.replicated_filesystem import ReplicatedFilesystem
from exactlog.concurrency.held_tasks import start_task
from exactlog.storage.fs.background import JobRunner
from exactlog.storage.runtime import Runtime

_LINGER_S: Final = 0.1
"""The longest time that a finished job waits for others to share its entry."""


class SharedSyncRunner(JobRunner):
    """Runs jobs whose changes share entries. Used only on the event loop."""

    def __init__(self, executor: Executor, filesystem: ReplicatedFilesystem, runtime: Runtime) -> None:
        super().__init__(executor)
        self._filesystem = filesystem
        self._sync_thread = runtime.thread_pool(1, thread_name_prefix="exactlog-sync")
        """A sync has its own thread, because it must not wait for the jobs that `executor` has queued."""
        self._is_closed = False
        self._unfinished = 0
        self._is_idle = asyncio.Event()
        self._next_sync: asyncio.Task[None] | None = None
        """A sync that has not begun, so it covers every job that has finished."""

    def start[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        running = super().start(lambda: self._filesystem.run_with_deferred_syncs(work))
        self._unfinished += 1
        self._is_idle.clear()
        return start_task(self._durable_result(running))

    async def _durable_result[T](self, running: asyncio.Future[T]) -> T:
        try:
            result = await running
        finally:
            self._unfinished -= 1
            if not self._unfinished:
                self._is_idle.set()
        if not self._filesystem.is_synced:
            self._next_sync = self._next_sync or start_task(self._sync())
            await asyncio.shield(self._next_sync)
        return result

    async def _sync(self) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(_LINGER_S):
                await self._is_idle.wait()
        self._next_sync = None
        if self._is_closed:
            raise asyncio.CancelledError
        try:
            await asyncio.get_running_loop().run_in_executor(self._sync_thread, self._filesystem.sync_all)
        except DeposedError as error:  # The broker is being killed, so these jobs end like those that never began.
            raise asyncio.CancelledError from error

    def close(self) -> None:
        """Cancel the jobs that wait for a sync, and end the thread that syncs."""
        self._is_closed = True
        self._sync_thread.shutdown(wait=True)
