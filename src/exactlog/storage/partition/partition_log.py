"""One partition: an append-only log of record batches, whose delta log records which bytes are valid.

The log has three positions, each at or after the next:

- *Pending* (the head): offsets are assigned, but the data is waiting for a round (a group commit) or is in flight.
- *Committed*: a round has stored the data. Only committed data is read or acknowledged. This is the high watermark.
- *Published*: a commit file covers the data. The files engine in flush mode `commit` publishes within the round.
  Otherwise the publisher does so shortly afterwards.

Producer state exists twice, pending and committed. Appends are validated against the pending state, so a retry of an
in-flight batch is recognised as a duplicate. Its response still waits for the commit. When a round fails, every later
pending write fails too, and the pending state is reset to the committed state.

Conditional appends and moves of the log start are recorded only in the delta log. They are acknowledged when their
version is published, and the next round does that.

All methods run on the event loop. Only the values that the `take_*` methods return are passed to another thread.
"""

import logging
from asyncio.tasks import sleep
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from msgspec.structs import replace

from exactlog.core.deltalog.append_conditions import (
    Accepted,
    AppendConditions,
    Committed,
    Conflicted,
    DecidedIds,
    InvalidConditions,
    PayloadDiffers,
    Superseded,
)
from exactlog.core.deltalog.commit_format import FORMAT_VERSION, TableMetadata
from exactlog.core.deltalog.commit_times import TimedRange, clip_times
from exactlog.core.deltalog.log_path import CloseMarker
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.log.producer_state import Duplicate, Fresh, ProducerEntry, Rejected
from exactlog.core.log.retention import Retention
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import Offset, ProducerEpoch, ProducerId, TimestampMs, TopicPartition
from exactlog.core.model.metrics import Counter
from exactlog.core.record.batch_format import BatchHeader
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.storage.deltalog.checkpointer import Checkpointer
from exactlog.storage.deltalog.close_marker import write_close_marker
from exactlog.storage.engines.port import (
    ForeignVersion,
    GroupWrite,
    PartitionWrite,
    PublishFailed,
    SegmentWrite,
    Stored,
    SyncFailed,
    WriteFailed,
    WriteOutcome,
)
from exactlog.storage.fs.background import Lane
from exactlog.storage.partition.committed_log import ClosedVersion, CommittedLog, InFlightGroups, OpenedLog
from exactlog.storage.partition.lifetime import Lifetime
from exactlog.storage.partition.pending_log import Appended, AppendRejected, PendingLog
from exactlog.storage.partition.pending_versions import PendingChanges, PendingVersion, PendingVersions, TableChange
from exactlog.storage.partition.publication import Publication
from exactlog.storage.partition.retention import find_retained_start
from exactlog.storage.partition.waiters import WaitCallback, WaiterQueue
from exactlog.storage.rate_limited_log import RateLimitedLog
from exactlog.storage.segments.aborted_transactions import end_of_records
from exactlog.storage.segments.deleted_times import greatest_timestamp
from exactlog.storage.segments.segment import Segment, SegmentFiles
from exactlog.storage.settings import FlushMode, LogSettings

__all__ = ["DELETED", "HIGH_WATERMARK", "AppendRejected", "Appended", "PartitionLog"]

_logger = logging.getLogger(__name__)
_recoveries = RateLimitedLog(_logger, logging.WARNING)

_RETIRE_POLL_S = 0.001

DELETED: Final = "the topic was deleted"
"""The `failure` of a partition whose topic was deleted. It needs no more delta versions."""

HIGH_WATERMARK = -1
"""The argument of `move_log_start` that removes all committed records."""


class PartitionLog:
    """A partition that is open for appends.

    Attributes:
        lifetime: the key for a weak dictionary.
        failure: why the partition is offline, or None while it works.
        committed: the committed state, which readers use.
        files: reads the segment files.
        background: runs the partition's checkpoints, packing and deletions in order.
        is_being_rewritten: set by the log cleaner while its thread uses the partition's directory.
    """

    def __init__(
        self,
        topic_partition: TopicPartition,
        directory: str,
        opened: OpenedLog,
        settings: LogSettings,
        *,
        files: SegmentFiles,
        checkpointer: Checkpointer,
        background: Lane,
        mark_dirty: Callable[[PartitionLog, int], None],
        conflicts: Counter,
    ) -> None:
        self.topic_partition = topic_partition
        self.lifetime = Lifetime()
        self._name = str(topic_partition)
        self._topic_id = "" if opened.table.metadata is None else str(opened.table.metadata.topic_id)
        self.directory = directory
        self.settings = settings
        self.committed = CommittedLog(directory, opened, files=files, checkpointer=checkpointer, background=background)
        self.failure: str | None = None
        self._write_error: str | None = None
        """Why the last round failed for this partition. None if it succeeded."""
        self._error_log = RateLimitedLog(_logger, logging.ERROR)
        self.is_being_rewritten = False
        self.files = files
        self.background = background
        self._mark_dirty = mark_dirty
        self._conflicts = conflicts
        self._versions = PendingVersions(opened.table.version)
        self._in_flight: list[InFlightGroups] = []
        """The groups of the running round. `take_write` returns nothing until `complete_write` has emptied this.

        A failed round truncates its data, so a second round in flight would write at positions that no longer exist.
        """
        self._publication = Publication(self.committed, settings)
        self._always_publishes_in_round = settings.publishes_in_round
        self.is_always_tied = False
        """Set by the coordinator that keeps its state here. See `PartitionWrite.is_tied`."""
        self.is_leading = False
        """Set by the transaction coordinator before it appends an outcome. See `PartitionWrite.is_leading`."""
        self._is_durable = settings.flush_mode is FlushMode.COMMIT
        self._syncs_on_interval = settings.flush_mode is FlushMode.INTERVAL
        self._unsynced = _UnsyncedSegments(self._name, directory)
        self._waiting = WaiterQueue()
        """Callbacks by end offset. Each is called exactly once, after its offset is committed or on a reset."""
        self._waiting_for_version = WaiterQueue()
        """Callbacks by version number. While any wait, rounds publish their own versions.

        Such a round must not start during a publication (`waits_for_publication`). Its version could otherwise be
        published before the preceding one.
        """
        self._reset_pending()

    def _reset_pending(self) -> None:
        """Reset the pending state to the committed state."""
        self._publication.rewind()
        self._publication.keep_times(self.committed.end_offset)
        self._ids = DecidedIds(self.table, node_id=self.settings.node_id)
        self._head = PendingLog(
            self.committed, self._versions, self.settings, files=self.files, directory=self.directory
        )
        self._changes = PendingChanges(self.table, [version.pending for version in self._publication.versions])
        # If the running publication removes every segment, appends must go to a new one.
        if not self._changes.segments_after(self.segments):
            self._head.begin_segment(self.committed.end_offset)
        self._has_markers = False  # Whether the pending writes include a transaction marker.

    # --- state for readers --------------------------------------------------------------------------------------

    @property
    def table(self) -> TableState:
        """The table as of the newest published version."""
        return self.committed.table

    @property
    def segments(self) -> list[Segment]:
        """The committed segments, ordered by base offset."""
        return self.committed.segments

    @property
    def log_start_offset(self) -> Offset:
        """The first offset that can be read."""
        return self.committed.table.log_start_offset

    @property
    def high_watermark(self) -> Offset:
        """The offset after the last committed record."""
        return self.committed.end_offset

    @property
    def next_offset(self) -> int:
        """The offset that the next append gets. It is above the high watermark while writes are pending."""
        return self._head.offset

    @property
    def last_stable_offset(self) -> Offset:
        """The first offset that a read_committed consumer must not see. No transaction is open below it."""
        return self.committed.last_stable_offset

    @property
    def unpublished_times(self) -> list[TimedRange]:
        """When the committed records that have no version yet were written."""
        return clip_times(self._publication.times, self.table.next_offset, self.committed.end_offset)

    @property
    def storage_error(self) -> str | None:
        """Why writes currently fail with KAFKA_STORAGE_ERROR, or None if the last write succeeded."""
        return self.failure or self._write_error or self._publication.unpublished_reason

    @property
    def is_publishing_stalled(self) -> bool:
        """Whether the last attempt to publish a version failed. Appends may still succeed."""
        return self._publication.last_error is not None

    # --- appending ----------------------------------------------------------------------------------------------

    def append(
        self,
        header: BatchHeader,
        batch: memoryview,
        *,
        now_ms: int,
        is_client: bool = True,
        is_verified: bool = False,
        first_sequence_max: int | None = None,
        predates_log: bool = False,
    ) -> Appended | AppendRejected:
        """Assign offsets to a validated batch, return the original offsets of a duplicate, or reject the batch.

        `batch` must be writable, and the caller must not modify it afterwards. Do not report any result, including a
        rejection, until `when_committed` calls back, because it may depend on pending writes that fail. See
        `ProducerStates.decide` for the rules and their arguments. A producer that `predates_log` may start an empty log
        at any sequence.
        """
        if self.failure is not None:
            return AppendRejected(ErrorCode.KAFKA_STORAGE_ERROR, self.failure)
        decision = self._head.producers.decide(
            header,
            log_is_empty_forever=self._head.offset == 0 and not predates_log,
            is_client=is_client,
            is_verified=is_verified,
            first_sequence_max=first_sequence_max,
        )
        if isinstance(decision, Fresh):
            stall = self._publication.unpublished_reason
            if stall is not None and is_client and self.settings.publishes_before_ack:
                return AppendRejected(ErrorCode.KAFKA_STORAGE_ERROR, stall)  # Each retry would be stored and then fail.
            if is_client and self._publication.is_backlog_full:
                reason = (
                    f"too much data is waiting for a commit file that cannot be written: {self._publication.last_error}"
                )
                return AppendRejected(ErrorCode.KAFKA_STORAGE_ERROR, reason)
            appended = self._head.append(header, batch, now_ms)
            self._mark_dirty(self, len(batch))
            return appended
        if isinstance(decision, Duplicate):
            return Appended(decision.batch.offset_start, decision.batch.timestamp)
        return AppendRejected(decision.error_code, decision.message)

    def append_marker(
        self,
        marker: TransactionMarker,
        *,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        transaction_version: int,
        now_ms: int,
    ) -> Appended | AppendRejected:
        """Append a marker that ends the producer's transaction, or reject it.

        As with `append`, do not report the result until `when_committed` calls back. See `ProducerStates.check_marker`
        for the rules and arguments.
        """
        if self.failure is not None:
            return AppendRejected(ErrorCode.KAFKA_STORAGE_ERROR, self.failure)
        verdict = self._head.producers.check_marker(
            producer_id=producer_id,
            producer_epoch=producer_epoch,
            coordinator_epoch=marker.coordinator_epoch,
            transaction_version=transaction_version,
        )
        if isinstance(verdict, Rejected):
            return AppendRejected(verdict.error_code, verdict.message)
        appended, size_bytes = self._head.append_marker(marker, producer_id, producer_epoch, now_ms)
        self._has_markers = True
        self._mark_dirty(self, size_bytes)
        return appended

    def has_open_transaction(self, producer_id: ProducerId, producer_epoch: ProducerEpoch) -> bool:
        """Return whether the producer has a transaction open at this epoch, including pending writes."""
        return self._head.producers.has_open_transaction(producer_id, producer_epoch)

    @property
    def has_open_transactions(self) -> bool:
        """Whether any transaction is open, including pending writes."""
        return self._head.producers.first_undecided_offset is not None

    def pending_producer(self, producer_id: ProducerId) -> ProducerEntry | None:
        """Return a producer's state including pending writes, or None if the partition does not know it."""
        return self._head.producers.get(producer_id)

    def open_transactions(self) -> list[ProducerEntry]:
        """Return the producers with an open transaction, including pending writes, oldest transaction first."""
        return self._head.producers.open_transactions()

    def append_conditional(
        self, header: BatchHeader, batch: memoryview, conditions: AppendConditions, *, now_ms: int
    ) -> Committed | Conflicted | Superseded | PayloadDiffers | AppendRejected:
        """Append a batch without a producer id if its conditions hold (a conditional append).

        A retry with the id or sequence of an earlier append gets the original result. Do not report the result until
        `when_published` calls back.
        """
        rejection = self.failure or self._publication.unpublished_reason
        if rejection is not None:
            return AppendRejected(ErrorCode.KAFKA_STORAGE_ERROR, rejection)
        if header.has_producer_id:
            return AppendRejected(ErrorCode.INVALID_REQUEST, "a conditional append cannot have a producer id")
        versions = self._versions
        verdict = self._ids.evaluate(conditions, closed_version=versions.closed_version, is_forming=versions.is_forming)
        match verdict:
            case Accepted():
                pass
            case InvalidConditions(message=message):
                return AppendRejected(ErrorCode.INVALID_REQUEST, message)
            case Conflicted():
                self._conflicts.inc()
                self._versions.close()  # Close it, so that a retry can expect the reported version.
                self._head.open_group = None
                return verdict
            case _:
                return verdict
        appended = self._head.append(header, batch, now_ms)
        self._mark_dirty(self, len(batch))
        committed = Committed(versions.newest, appended.base_offset, self._head.offset - 1)
        group = self._head.open_group
        if group is not None and (conditions.txn_id is not None or conditions.origin_id is not None):
            group.mark_last_as_conditional(conditions, origin_seq=verdict.origin_seq)
            self._ids.decide(conditions, verdict, committed)
        return committed

    def when_committed(self, callback: WaitCallback) -> None:
        """Call back when all currently pending writes are committed or have failed, immediately if there are none."""
        if self._head.offset == self.committed.end_offset:
            callback(NO_ERROR)
        else:
            self._waiting.add(self._head.offset, callback)

    def when_acknowledgeable(self, callback: WaitCallback) -> None:
        """Call back when a produce may get its response. After an error, its records may be committed all the same."""
        if self.settings.publishes_before_ack:
            self.when_published(callback)
        else:
            self.when_committed(callback)

    def is_settled(self, producer_id: ProducerId) -> bool:
        """Return whether the producer has no pending writes. Entries are immutable, so identity is enough."""
        return self._head.producers.get(producer_id) is self.committed.producers.get(producer_id)

    def when_published(self, callback: WaitCallback) -> None:
        """Call back when all current writes and changes are published or have failed, immediately if none remain."""
        if self._versions.newest == self.table.version:
            callback(NO_ERROR)
        # The stall may be long, and a waiter would also block all rounds.
        elif self.failure or self._publication.unpublished_reason:
            callback(ErrorCode.KAFKA_STORAGE_ERROR)
        else:
            self._waiting_for_version.add(self._versions.newest, callback)
            self._mark_dirty(self, 0)

    # --- removing -----------------------------------------------------------------------------------------------

    def move_log_start(self, offset: int, *, expired_end: int = 0) -> ErrorCode:
        """Permanently remove the records below an offset (DeleteRecords, KIP-107). -1 means the high watermark.

        Do nothing if they are already removed, and return OFFSET_OUT_OF_RANGE for an offset above the high watermark.
        Use `when_published` to wait for the removal. `retention.ms` has expired the segments below `expired_end`.
        """
        if self.failure is not None or self._publication.unpublished_reason is not None:
            return ErrorCode.KAFKA_STORAGE_ERROR
        if offset == HIGH_WATERMARK:
            offset = self.committed.end_offset
        if not 0 <= offset <= self.committed.end_offset:
            return ErrorCode.OFFSET_OUT_OF_RANGE
        if offset > self._changes.log_start_offset:
            leaving = self._segments_below(offset)
            records_end = end_of_records(self.segments, offset, start_offset=self._changes.log_start_offset)
            affected = (
                self._changes.segments_after(self.segments) if records_end > self._changes.log_start_offset else ()
            )
            unexpired = (segment for segment in affected if segment.base_offset >= expired_end)
            self.change(
                TableChange(
                    log_start_offset=offset,
                    removed=[segment.in_table() for segment in leaving],
                    deleted_records_end=records_end if records_end < offset else None,
                    trimmed_timestamp=greatest_timestamp(unexpired, records_end),
                    expired_timestamp=greatest_timestamp(affected, min(expired_end, records_end)),
                )
            )
        return NO_ERROR

    def apply_retention(
        self, retention: Retention, *, now_ms: int, written_ms: Mapping[str, int] | None = None
    ) -> bool:
        """Remove whole segments that exceed the retention limits. Return whether that creates a version."""
        segments = self._changes.segments_after(self.segments)
        metadata = self._changes.metadata
        holds = () if metadata is None else metadata.retention_holds or ()
        find_start = partial(find_retained_start, segments, now_ms=now_ms, written_ms=written_ms, holds=holds)
        if (start := find_start(retention)) is None:
            return False
        return self.move_log_start(start, expired_end=find_start(Retention(ms=retention.ms)) or 0) is NO_ERROR

    def sweep_removed(self, *, now_ms: int, is_urgent: bool = False) -> bool:
        """Delete the files of removed segments once that is safe. Return whether that creates a version.

        `is_urgent` skips `file.delete.delay.ms`.
        """
        if self.failure is not None or not self.committed.has_removed_files:
            return False
        is_idle = not (self._versions or self._publication.versions or self._is_busy)
        delay_ms = None if is_urgent else self.settings.file_delete_delay_ms
        if not self.committed.sweep_removed(now_ms=now_ms, delay_ms=delay_ms, is_idle=is_idle):
            return False
        # An otherwise empty version allows another checkpoint.
        self.change(TableChange(metadata=self._changes.metadata))
        return True

    def apply(self, settings: LogSettings) -> None:
        """Apply new topic settings from the next append on, and record changed overrides in a new version.

        A shorter retention closes the open segment, because new records would keep its old ones from expiring. The node
        settings must be unchanged.
        """
        is_shorter = settings.followed_retention.is_shorter_than(self.settings.followed_retention)
        self.settings = settings
        self._head.apply(settings)
        if is_shorter:
            self.roll()
        self.files.index_interval_bytes = settings.index_interval_bytes
        before = self._changes.metadata
        if self.failure is None and before is not None and not settings.are_recorded_in(before):
            self.change(TableChange(metadata=settings.record_in(before)))

    @property
    def pending_metadata(self) -> TableMetadata | None:
        """The table's metadata after all queued changes."""
        return self._changes.metadata

    @property
    def has_current_format(self) -> bool:
        """Whether the newest published version has this release's table format."""
        return self.table.metadata is not None and self.table.metadata.format_version == FORMAT_VERSION

    def upgrade_format(self) -> bool:
        """Raise the table's format version to that of this release. Return whether that creates a version."""
        before = self._changes.metadata
        if self.storage_error is not None or before is None or before.format_version == FORMAT_VERSION:
            return False
        self.change(TableChange(metadata=replace(before, format_version=FORMAT_VERSION)))
        return True

    def roll(self) -> None:
        """Direct the next batch to a new segment. If no write is pending, the last segment is sealed immediately."""
        self._head.begin_segment(self._head.offset)
        if self._head.offset == self.committed.end_offset:
            self.committed.roll()

    def replace_segments(self, change: TableChange) -> bool:
        """Queue the result of a compaction. Return False if it cannot be used, as when its sources were removed."""
        present = {segment.in_table() for segment in self._changes.segments_after(self.segments)}
        if self.failure is not None or not all(present.issuperset(each.removed) for each in change.rewritten):
            return False
        self.change(change)
        return True

    def is_pending(self, change: TableChange) -> bool:
        """Return whether a queued change has been neither published nor discarded."""
        return change in self._changes

    def _segments_below(self, offset: int) -> Sequence[Segment]:
        """Return the segments that are entirely below an offset. The active one counts only if no write is pending."""
        segments = self._changes.segments_after(self.segments)
        if segments and offset == self.committed.end_offset == self._head.offset:
            self._head.begin_segment(offset)
            return segments
        return [segment for segment in segments[:-1] if segment.next_offset <= offset]

    def change(self, change: TableChange) -> None:
        """Queue a table change as its own version, after all pending writes. Use `when_published` to wait for it."""
        self._versions.change(change)
        self._changes.decide(change)
        self._head.open_group = None
        self._mark_dirty(self, 0)

    # --- rounds -------------------------------------------------------------------------------------------------

    @property
    def _publishes_in_round(self) -> bool:
        """Whether the next round also publishes, because rounds always do or because a caller waits for a version."""
        return self._always_publishes_in_round or bool(self._waiting_for_version)

    @property
    def waits_for_publication(self) -> bool:
        """Whether the next round must wait, because it would publish while earlier versions are still unpublished."""
        return self._publishes_in_round and bool(self._publication.versions)

    def take_write(self, *, now_ms: int) -> PartitionWrite | None:
        """Return the pending writes for a round, or None if there are none. Check `waits_for_publication` first."""
        publishes = self._publishes_in_round
        if not (self._versions if publishes else self._head.is_forming) or self._in_flight:
            return None
        size_bytes = self._head.forming_bytes
        timed = self._publication.stamp(self._head.offset, now_ms)
        if publishes:
            for pending in self._versions.take_all():
                version = self._publication.close(pending, now_ms=now_ms)
                self._in_flight.append(InFlightGroups(pending.uncommitted_groups, version))
            self._head.take_forming()
        else:
            self._in_flight.append(InFlightGroups(self._head.take_forming(), None))
        is_tied, self._has_markers = self.is_always_tied or self._has_markers, False
        return PartitionWrite(
            name=self._name,
            directory=self.directory,
            groups=[carried.group_write() for carried in self._in_flight],
            size_bytes=size_bytes,
            durable=self._is_durable,
            topic_id=self._topic_id,
            is_tied=is_tied,
            is_leading=self.is_leading,
            timed=timed,
        )

    def complete_write(self, outcome: WriteOutcome, *, now_ms: int) -> None:
        """Apply the outcome of a round. A failed sync stops the node and is never passed here."""
        taken, self._in_flight = self._in_flight, []
        if self._write_error is not None and isinstance(outcome, Stored):
            _recoveries.log(self.directory, f"{self._name}: writes succeed again")
        self._write_error = None
        match outcome:
            case Stored():
                self._commit(taken, now_ms=now_ms)
                if self._publication.is_overdue:
                    self.when_published(lambda _: None)
            case PublishFailed(reason=reason, groups_stored=stored):
                self._commit(taken, published=stored, now_ms=now_ms)
                self._publication.defer(taken[stored:], reason, now_ms=now_ms)
            case WriteFailed(reason=reason, groups_stored=stored):
                self._write_error = f"cannot write to the data directory: {reason}"
                self._error_log.log("write", self._write_error)
                self._commit(taken[:stored], now_ms=now_ms)
                self._reset_head(put_back=[rejected.version.pending for rejected in taken[stored:] if rejected.version])
            case ForeignVersion():
                self.fail(outcome.describe(self._name))
            case SyncFailed(reason=reason):
                raise InvariantError(reason)
        self._fail_version_waiters_if_stalled()

    def take_publication(self, *, now_ms: int, commit_ms: int = 0) -> PartitionWrite | None:
        """Return the commit files for the data that is committed but not published, or None if there is none.

        `commit_ms` is the time on the `CommitClock`, which is ahead of `now_ms` after the wall clock has gone back.
        """
        publication = self._publication
        if self.failure is not None or publication.is_running:
            return None
        if not publication.awaits_retry and not self._waiting_for_version:
            version_ms = max(now_ms, commit_ms)
            closed = [publication.close(pending, now_ms=version_ms) for pending in self._versions.take_committed()]
            publication.begin(closed, now_ms=now_ms)
        if not publication.versions:
            return None
        return PartitionWrite(
            name=self._name,
            directory=self.directory,
            groups=publication.take_writes(),
            size_bytes=0,
            durable=self._is_durable,
            topic_id=self._topic_id,
            is_leading=self.is_leading,
            is_publish_retry=publication.is_publish_retry,
        )

    def complete_publication(self, outcome: WriteOutcome, *, now_ms: int) -> None:
        """Apply the outcome of a publication. Versions that were not stored are rebuilt by the next one."""
        published, rejected = self._publication.end(outcome)
        self._publish(published, now_ms=now_ms, is_in_round=False)
        if rejected:
            self._versions.put_back([version.pending for version in rejected])
            self._publication.rewind()
        if isinstance(outcome, ForeignVersion):
            self.fail(outcome.describe(self._name))
        self._fail_version_waiters_if_stalled()

    def _fail_version_waiters_if_stalled(self) -> None:
        """Fail the callers that wait for a version while publishing is stalled, because the stall may be long."""
        if self._publication.unpublished_reason is not None and self._waiting_for_version and not self._in_flight:
            self._reset_head()

    @property
    def has_unpublished(self) -> bool:
        """Whether committed data or a table change still needs a published version."""
        return self._publication.awaits_retry or self._versions.has_publishable

    def take_sync(self) -> PartitionWrite | None:
        """Return a sync-only write for the committed, unsynced segments (flush mode `interval`), or None."""
        return self._unsynced.take()

    def complete_sync(self) -> None:
        """Record that the sync succeeded. A failed sync stops the node."""
        self._unsynced.is_syncing = False

    def expire_producers(self, *, now_ms: int, expiration_ms: int) -> None:
        """Forget the producers that have been idle for `expiration_ms` (`producer.id.expiration.ms`)."""
        for producers in (self._head.producers, self.committed.producers):
            producers.expire(now_ms=TimestampMs(now_ms), expiration_ms=expiration_ms)

    def fail(self, reason: str) -> None:
        """Take this partition offline, so that appends and reads fail. Other partitions are unaffected."""
        _logger.critical("%s", reason)
        self.failure = reason
        self._reset_head()

    def mark_closed(self) -> None:
        """Write the close marker. Only flush mode `commit` gets one, because its versions survive a power cut."""
        if self._is_durable and self.failure is None and self.table.version > 0:
            marker = CloseMarker(self.table.version, self.table.chain_crc)
            write_close_marker(self.files.filesystem, self.directory, marker)

    async def retire(self) -> None:
        """Stop the partition because its topic is deleted. When this returns, nothing writes to its files any more."""
        self.failure = DELETED
        while self._is_busy or self.is_being_rewritten:
            await sleep(_RETIRE_POLL_S)
        await self.background.wait()
        self._unsynced.clear()
        self._reset_head(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)

    @property
    def _is_busy(self) -> bool:
        """Whether a round, publication or sync is using the partition's files, or a round is about to."""
        to_write = self._versions if self._publishes_in_round else self._head.is_forming
        return bool(to_write or self._in_flight or self._publication.is_running or self._unsynced.is_syncing)

    def _commit(self, taken: list[InFlightGroups], *, published: int | None = None, now_ms: int) -> None:
        """Commit stored groups. The versions of the first `published` of them are published too; None means all."""
        for position, carried in enumerate(taken):
            version = carried.version
            for group in carried.groups:
                self.committed.commit(group)
                if self._syncs_on_interval:
                    self._unsynced.add(group.segment, is_new=group.is_new_segment)
                if version is None:
                    self._versions.commit_next()
            if version is not None and (published is None or position < published):
                self._publication.last_error = None
                self._publish([version], now_ms=now_ms, is_in_round=True)
        self._waiting.reach(self.committed.end_offset)
        self.committed.notify()

    def _publish(self, versions: Sequence[ClosedVersion], *, now_ms: int, is_in_round: bool) -> None:
        for version in versions:
            self.committed.publish(version, now_ms=now_ms, is_in_round=is_in_round)
            self._changes.publish(version.pending.change)
        self._publication.keep_times(self._head.offset)
        self._ids.forget_published()
        self._waiting_for_version.reach(self.table.version)

    def _reset_head(
        self, error: ErrorCode = ErrorCode.KAFKA_STORAGE_ERROR, *, put_back: Sequence[PendingVersion] = ()
    ) -> None:
        """Discard all uncommitted writes and fail their waiters. Their data was truncated or never written."""
        self._mark_dirty(self, -self._head.forming_bytes)
        self._versions.reset(self.table.version + len(self._publication.versions), put_back)
        self._reset_pending()
        for callback in [*self._waiting.take_all(), *self._waiting_for_version.take_all()]:
            callback(error)
        self.committed.notify()


class _UnsyncedSegments:
    """The segments with committed data that is not synced yet (flush mode `interval`).

    Attributes:
        is_syncing: whether a sync is running.
    """

    def __init__(self, partition_name: str, directory: str) -> None:
        self.is_syncing = False
        self._partition_name = partition_name
        self._directory = directory
        self._segments: dict[Segment, bool] = {}

    def add(self, segment: Segment, *, is_new: bool) -> None:
        """Record a write to a segment. `is_new` means that its directory entry must be synced too."""
        self._segments[segment] = self._segments.get(segment, False) or is_new

    def take(self) -> PartitionWrite | None:
        """Return a sync-only write for all recorded segments, or None if there are none."""
        taken, self._segments = self._segments, {}
        if not taken:
            return None
        self.is_syncing = True
        writes = [SegmentWrite(segment.path, segment.size, [], is_new) for segment, is_new in taken.items()]
        return PartitionWrite(
            name=self._partition_name,
            directory=self._directory,
            groups=[GroupWrite(writes, None)],
            size_bytes=0,
            durable=True,
        )

    def clear(self) -> None:
        self._segments = {}
