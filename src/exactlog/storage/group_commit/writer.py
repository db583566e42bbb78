"""Passes writes to the durability engine for the commit scheduler, the publisher and the interval syncer."""

import asyncio
import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from time import perf_counter
from typing import Final

from exactlog.storage.engines.port import DurabilityEngine, PartitionWrite, SyncFailed, WriteOutcome
from exactlog.storage.group_commit.io_thread import IoThread
from exactlog.storage.group_commit.metrics import RoundMetrics
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.runtime import Runtime

_logger = logging.getLogger(__name__)


QUICK_WRITE_S_MAX = 0.002
"""The longest average write that may block the event loop. A switch to the I/O thread and back takes about 0.1 ms."""
_NEWEST_WEIGHT: Final = 1 / 8


class RoundWriter:
    """Calls the engine, either on the I/O thread or directly, and stops everything when a sync fails.

    Work on the I/O thread runs in submission order, and its results reach the event loop in the same order.
    """

    def __init__(
        self,
        engine: DurabilityEngine,
        *,
        loop: asyncio.AbstractEventLoop,
        metrics: RoundMetrics,
        on_sync_failed: Callable[[str], None],
        runtime: Runtime,
    ) -> None:
        self._engine = engine
        self._loop = loop
        self._metrics = metrics
        self._on_sync_failed = on_sync_failed
        self._thread = IoThread(runtime)
        self._thread_time = runtime.thread_time
        self._submitted_processor_s = 0.0
        self._average_write_s = 0.0
        self.is_stopped = False
        """Once set, no write starts and no outcome is applied. It is never cleared.

        After a failed sync the kernel may have dropped the dirty pages. A later sync would then succeed, and a later
        round would be acknowledged on top of data that is not on disk.
        """

    @property
    def is_quick_and_idle(self) -> bool:
        """Whether recent writes were quick, and the I/O thread is not using the engine."""
        return self._average_write_s < QUICK_WRITE_S_MAX and self._thread.is_idle

    def processor_s(self) -> float:
        """Return the processor time of the event loop, which must be the caller, and of the I/O thread's writes."""
        return self._thread_time() + self._submitted_processor_s

    def write(self, writes: Sequence[PartitionWrite]) -> Sequence[WriteOutcome]:
        """Call the engine on the current thread and return one outcome for each write."""
        began = perf_counter()
        try:
            return self._engine.commit(writes)
        except Exception as error:  # A bug in the engine leaves the disk in an unknown state, like a failed sync.
            _logger.exception("the durability engine raised an unexpected error")
            return [SyncFailed(f"the durability engine raised an unexpected error: {error!r}")] * len(writes)
        finally:
            self._average_write_s += (perf_counter() - began - self._average_write_s) * _NEWEST_WEIGHT

    def submit(self, writes: Sequence[PartitionWrite], on_done: Callable[[Sequence[WriteOutcome]], None]) -> None:
        """Call the engine on the I/O thread, then call `on_done` with the outcomes on the event loop."""

        def work() -> None:
            began_s = self._thread_time()
            outcomes = self.write(writes)
            self._submitted_processor_s += self._thread_time() - began_s
            try:
                self._loop.call_soon_threadsafe(on_done, outcomes)
            except RuntimeError:  # The broker was killed and its loop is closed, so no caller is left.
                return

        self._thread.submit(work)

    def accept(self, outcomes: Sequence[WriteOutcome]) -> bool:
        """Return whether the outcomes may be applied. If one of them is a failed sync, stop and report it."""
        if self.is_stopped:
            return False
        for outcome in outcomes:
            if isinstance(outcome, SyncFailed):
                self.is_stopped = True
                self._on_sync_failed(outcome.reason)
                return False
        self._metrics.observe_syncs(self._engine.take_sync_seconds())
        return True

    async def run[T](self, work: Callable[[], T]) -> T:
        """Run a function on the I/O thread, and return its result or raise its exception."""
        done: Future[T] = Future()

        def run_and_report() -> None:
            try:
                done.set_result(work())
            except BaseException as error:  # noqa: BLE001  the awaiting caller receives it
                done.set_exception(error)

        # Wrap the future before submitting. A future that is already done would resume the caller before the loop has
        # applied the outcome of the preceding round.
        result = asyncio.wrap_future(done, loop=self._loop)
        self._thread.submit(run_and_report)
        return await result

    def stop(self) -> None:
        """Wait for the submitted work to finish, and discard its outcomes."""
        self.is_stopped = True
        self._thread.stop()


def fail_partition(partition: PartitionLog, step: str, error: Exception) -> None:
    """Take one partition offline after it raised an unexpected error. The other partitions continue."""
    _logger.error("%s: unexpected error while %s", partition.topic_partition, step, exc_info=error)
    partition.fail(
        f"{partition.topic_partition} is offline after an internal error while {step}: {error!r}. Restart the broker."
    )
