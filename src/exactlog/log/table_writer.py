"""Writes to one partition without an event loop. Each append is committed on the calling thread."""

import os
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.config.topic_configs import TopicConfig
from exactlog.core.deltalog.append_conditions import (
    AppendConditions,
    Committed,
    Conflicted,
    PayloadDiffers,
    Superseded,
)
from exactlog.core.deltalog.origin_alias import stored_origin, with_shown_origins
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.model.clock import Clock
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, UnavailableError
from exactlog.core.model.ids import DeltaVersion, TimestampMs
from exactlog.core.record.batch_format import BatchHeader
from exactlog.log.errors import InvalidArgumentError, PartitionClosedError, PartitionStoppedError
from exactlog.storage.engines.port import DurabilityEngine, SyncFailed, WriteFailed
from exactlog.storage.fs.interrupts import raise_if_interrupt
from exactlog.storage.fs.open_files import OpenFiles
from exactlog.storage.maintenance.compaction import Compaction, CompactionSource
from exactlog.storage.partition.partition_log import AppendRejected, PartitionLog
from exactlog.storage.partition.pending_versions import TableChange

Outcome = Committed | Conflicted | Superseded | PayloadDiffers
"""The result of an append."""

_REOPEN: Final = "close the partition and reopen it to run recovery"


class CompactedTable(Struct, frozen=True):
    """The result of a compaction, with a snapshot of the table afterwards."""

    passes: int
    records_removed: int
    table: TableSnapshot


class Ownership:
    """Tracks whether this process may still write to a data directory.

    Attributes:
        failure: the reason of the first failed sync, or None. After a failed sync, all writes are rejected.
    """

    def __init__(self, root: str) -> None:
        self.failure: str | None = None
        self._root = root
        self._pid = os.getpid()

    def fail(self, reason: str) -> None:
        """Record a failed sync. Only the first reason is kept."""
        if self.failure is None:
            self.failure = reason

    @property
    def is_ours(self) -> bool:
        """Whether this is the process that took the lock, and not a forked child."""
        return os.getpid() == self._pid

    def check(self) -> None:
        """Check that writing is still allowed.

        Raises:
            PartitionStoppedError: a sync failed.
            PartitionClosedError: this process is a forked child of the lock's owner.
        """
        if not self.is_ours:
            raise PartitionClosedError(
                f"{self._root} was opened for writing by process {self._pid} and cannot be used after a fork",
                hint="open the partition in one process only; others may read it with read_only=True",
            )
        if self.failure is not None:
            raise PartitionStoppedError(
                f"{self._root}: a sync failed, so writes may not be durable: {self.failure}",
                hint=(
                    "close all partitions of the directory, check the disk, remount it, and reopen them to run recovery"
                ),
            )


class TableWriter:
    """The single writer of a partition in this process. A lock serializes calls from different threads.

    Attributes:
        config: the topic's configuration.
    """

    def __init__(
        self,
        log: PartitionLog,
        config: TopicConfig,
        *,
        ownership: Ownership,
        engine: DurabilityEngine,
        open_files: OpenFiles,
        clock: Clock,
    ) -> None:
        self.config = config
        self._log = log
        self._ownership = ownership
        self._engine = engine
        self._open_files = open_files
        self._clock = clock
        self._is_closed = False
        self._lock = threading.Lock()

    def now_ms(self) -> TimestampMs:
        """Return the current time in milliseconds since the Unix epoch."""
        return self._clock.now_ms()

    def check(self) -> None:
        """Check that the writer is usable.

        Raises:
            PartitionStoppedError, PartitionClosedError: it has stopped or was closed.
        """
        with self._own_lock(), self._operation():
            pass

    def snapshot(self) -> TableSnapshot:
        """Return a snapshot of the newest version."""
        with self._own_lock(), self._operation():
            return self._log.table.freeze()

    def append(self, header: BatchHeader, batch: bytearray, conditions: AppendConditions) -> Outcome:
        """Append a validated batch if its conditions hold. A committed batch is durable when this returns.

        Raises:
            InvalidArgumentError: the conditions are invalid.
            UnavailableError: the disk rejected the batch.
            PartitionStoppedError: this call or an earlier one left the state on disk unknown.
        """
        with self._own_lock(), self._operation():
            if (origin_id := conditions.origin_id) is not None:
                stored = stored_origin(origin_id, node_id=self._log.settings.node_id, known=self._log.table.origins)
                conditions = replace(conditions, origin_id=stored)
            outcome = self._log.append_conditional(header, memoryview(batch), conditions, now_ms=self._clock.now_ms())
            rejection = self._commit_pending()
            match outcome:
                case AppendRejected(message=message):
                    raise InvalidArgumentError(message)
                case Committed() if rejection is not None:
                    raise _disk_error(rejection)
                case Superseded():
                    return replace(outcome, origin_id=origin_id)
                case PayloadDiffers(message=message):
                    return replace(
                        outcome, message=message.replace(f"origin {conditions.origin_id} ", f"origin {origin_id} ")
                    )
                case _:
                    return outcome

    def move_log_start(self, offset: int) -> TableSnapshot:
        """Delete all records below an offset, and return the resulting snapshot.

        Raises:
            InvalidArgumentError: the offset is past the end of the log.
            UnavailableError, PartitionStoppedError: as for `append`.
        """
        with self._own_lock(), self._operation():
            self._log.sweep_removed(now_ms=self._clock.now_ms())
            code = self._log.move_log_start(offset)
            rejection = self._commit_pending()
            if code is ErrorCode.OFFSET_OUT_OF_RANGE:
                raise InvalidArgumentError(
                    f"offset {offset} is past the end of the log, which is {self._log.high_watermark}"
                )
            if rejection is not None:
                raise _disk_error(rejection)
            return with_shown_origins(self._log.table.freeze())

    def compact(self, compaction: Compaction, *, check: Callable[[], None] = lambda: None) -> CompactedTable:
        """Compact the partition by key. Each pass that changes something publishes one version. Blocks.

        Args:
            compaction: performs the passes.
            check: called before each publication. It raises an `ExactlogError` to forbid it.

        Raises:
            DamageError: the stored data is corrupt. Earlier passes stay published.
            UnavailableError, PartitionStoppedError: as for `append`.
        """
        passes, removed, start = 0, 0, int(self._log.log_start_offset)
        while True:
            with self._own_lock(), self._operation():
                try:
                    part = compaction.run_pass(CompactionSource.of(self._log.committed), start)
                except OSError as error:
                    raise_if_interrupt(error)
                    raise _disk_error(f"{self._log.topic_partition} cannot be compacted: {error}") from error
                if part is None:
                    break
                if part.change is not None:
                    rejection = self._publish_compacted(part.change, compaction, check)
                    if rejection is not None:
                        raise _disk_error(rejection)
                passes, removed, start = passes + 1, removed + part.records_removed, part.end_offset
        with self._own_lock(), self._operation():
            self._log.committed.write_skipped_checkpoint(self._log.table.version, now_ms=self._clock.now_ms())
            self._ownership.check()
            return CompactedTable(passes, removed, self._log.table.freeze())

    def _publish_compacted(self, change: TableChange, compaction: Compaction, check: Callable[[], None]) -> str | None:
        """Publish a pass's segments. On failure, delete them and return the reason."""
        try:
            check()
        except ExactlogError:
            compaction.discard()
            raise
        self._log.change(change)
        rejection = self._commit_pending()
        if rejection is not None:
            compaction.discard()
        return rejection

    def checkpoint_if_due(self) -> bool:
        """Checkpoint the newest version if a checkpoint is overdue, and return whether one was written."""
        with self._own_lock(), self._operation():
            version = self._log.table.version
            due = DeltaVersion(version - version % self._log.settings.checkpoint_interval)
            is_written = self._log.committed.write_skipped_checkpoint(due, now_ms=self._clock.now_ms())
            self._ownership.check()
            return is_written

    def close(self) -> None:
        """Close the writer after the current call, if any, has finished."""
        with self._lock:
            self._is_closed = True
            self._open_files.forget_directory(self._log.directory)
            if self._ownership.failure is None:
                self._log.mark_closed()

    def _own_lock(self) -> AbstractContextManager[bool]:
        """Return the lock. `_operation` does not take it, because an interrupt can leave a generator suspended."""
        self._ownership.check()  # before the lock: in a forked child, its holder no longer exists
        return self._lock

    @contextmanager
    def _operation(self) -> Iterator[None]:
        """Check the writer. An unexpected exception stops the partition, because its state may be partial."""
        self._ownership.check()
        if self._is_closed:
            raise PartitionClosedError(f"{self._log.topic_partition} is closed")
        self._check_log()
        try:
            yield
        except ExactlogError, GeneratorExit:
            raise
        except BaseException as error:
            self._log.fail(f"{self._log.topic_partition}: an operation was interrupted: {error!r}")
            raise

    def _check_log(self) -> None:
        if self._log.failure is not None:
            raise PartitionStoppedError(self._log.failure, hint=_REOPEN)

    def _commit_pending(self) -> str | None:
        """Commit all pending writes. Return None, or the reason why the disk rejected them.

        Raises:
            PartitionStoppedError: the state on disk is unknown.
        """
        results: list[ErrorCode] = []
        rejection = ""
        self._log.when_published(results.append)
        while (write := self._log.take_write(now_ms=self._clock.now_ms())) is not None:
            (outcome,) = self._engine.commit([write])
            match outcome:
                case SyncFailed(reason=reason):
                    self._ownership.fail(reason)
                    self._ownership.check()
                case WriteFailed(reason=reason):
                    rejection = reason
                case _:
                    pass
            self._log.complete_write(outcome, now_ms=self._clock.now_ms())
        self._ownership.check()  # a checkpoint that was written inline may have failed to sync
        self._check_log()
        (error,) = results
        return None if error is ErrorCode.NONE else rejection


def _disk_error(reason: str) -> UnavailableError:
    return UnavailableError(reason, hint="nothing was stored or lost; free space or check the disk, and then try again")
