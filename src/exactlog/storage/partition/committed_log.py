"""The committed state of a partition, which is all that readers see.

Segments and producer state advance when a round commits a write group. The table advances when a version is published.
This module also starts three kinds of background work: finishing a segment's indexes once the next segment begins,
writing checkpoints, and deleting the files of removed segments once two checkpoints no longer need them.
"""

from collections.abc import Callable, Sequence
from functools import partial

from msgspec import Struct

from exactlog.core.deltalog.commit_format import DecodedCommit
from exactlog.core.deltalog.table_segments import find_intact_start, is_compacted
from exactlog.core.deltalog.table_state import TableState
from exactlog.core.log.aborted_index_format import AbortedTransaction
from exactlog.core.log.producer_state import KnownProducers, ProducerStates
from exactlog.core.model.ids import DeltaVersion, Offset
from exactlog.core.model.steps import Steps
from exactlog.storage.deltalog.checkpointer import Checkpointer, PreparedCheckpoint
from exactlog.storage.deltalog.usage import DeltaLogUsage
from exactlog.storage.engines.port import CommitWrite, GroupWrite
from exactlog.storage.fs.background import Lane
from exactlog.storage.fs.filesystem import Buffer
from exactlog.storage.partition.pending_versions import PendingVersion, TableChange
from exactlog.storage.partition.retention import CHECKPOINTS_NEEDED, RemovedFiles, RemovedSegments
from exactlog.storage.partition.write_group import WriteGroup
from exactlog.storage.segments.aborted_transactions import find_aborted
from exactlog.storage.segments.lookup import (
    bytes_between,
    end_of_batches,
    read_batches,
)
from exactlog.storage.segments.segment import Segment, SegmentFiles
from exactlog.storage.segments.segment_index import NewRows
from exactlog.storage.segments.time_lookup import FoundRecord, find_by_time, find_latest_in_time


class OpenedLog(Struct, frozen=True):
    """The recovered state from which a partition log starts."""

    table: TableState
    producers: ProducerStates
    segments: list[Segment]
    """Ordered by base offset, with the active segment last. Empty before the first record."""
    opened_ms: int
    removed_names: Sequence[str] = ()
    """Segments that are no longer in the table but whose files still exist."""


class ClosedVersion(Struct, frozen=True):
    """A delta version whose commit file is encoded. `checkpoint` is set if it had to be prepared in advance."""

    pending: PendingVersion
    write: CommitWrite
    decoded: DecodedCommit
    checkpoint: PreparedCheckpoint | None = None


class InFlightGroups(Struct, frozen=True, gc=False):
    """Write groups that a round is committing, and the version that it publishes with them, if any."""

    groups: list[WriteGroup]
    version: ClosedVersion | None

    def group_write(self) -> GroupWrite:
        segments = [group.segment_write() for group in self.groups]
        return GroupWrite(segments, None if self.version is None else self.version.write)


class CommittedLog:
    """The committed data and state of one partition.

    Attributes:
        table: the table as of the newest published version.
        producers: the producer state after all committed batches.
        segments: ordered by base offset, with the active segment last. Empty before the first record.
        end_offset: the high watermark.
        opened_end_offset: the high watermark when the partition was opened.
        last_stable_offset: no transaction is open below it. It never decreases or exceeds the high watermark.
        size_bytes: the bytes committed since the partition was opened. It never decreases.
        unpublished_bytes: the committed bytes that no published version covers.
        has_aborted_transactions: whether the partition has, or has had, an aborted transaction.
        rewrite_count: the number of compactions published since the partition was opened.
    """

    def __init__(
        self, directory: str, opened: OpenedLog, *, files: SegmentFiles, checkpointer: Checkpointer, background: Lane
    ) -> None:
        self.table = opened.table
        self.producers = KnownProducers(opened.producers.entries())
        self.segments = opened.segments
        self.end_offset = self.opened_end_offset = opened.table.next_offset
        undecided = opened.producers.first_undecided_offset
        self._stable_end_offset: int = self.end_offset if undecided is None else undecided
        self._move_stable_end()
        self.size_bytes = self.unpublished_bytes = 0
        self.has_aborted_transactions = any(len(segment.aborted) for segment in opened.segments)
        self._directory = directory
        self._files = files
        self._checkpointer = checkpointer
        self._background = background
        self._removed = RemovedFiles(directory, files, background)
        intact_start = find_intact_start(self.table.segments, self.table.log_start_offset)
        self._removed.add(RemovedSegments(self.table.version, opened.opened_ms, opened.removed_names, intact_start))
        self.rewrite_count = 0
        self._rolled_offset: int | None = None
        self._watchers: dict[Callable[[], None], None] = {}

    # --- reading ------------------------------------------------------------------------------------------------

    def read(self, offset: int, *, end_offset: int, bytes_max: int, at_least_one_batch: bool) -> Buffer:
        """Read whole batches, starting with the one that contains `offset`. See `read_batches`."""
        return read_batches(
            self.segments,
            offset,
            end_offset=min(end_offset, self.end_offset),
            bytes_max=bytes_max,
            at_least_one_batch=at_least_one_batch,
        )

    def end_of_batches(self, offset: int, content: Buffer) -> int:
        """Return the offset after the batches that `read` just returned for `offset`."""
        return end_of_batches(self.segments, offset, content)

    def bytes_between(self, start_offset: int, end_offset: int) -> int:
        """Return the size of the batches between two offsets."""
        return bytes_between(self.segments, start_offset, end_offset)

    def find_by_time(self, timestamp_ms: int, *, end_offset: int) -> Steps[FoundRecord | None]:
        """Find the first record below `end_offset` whose timestamp is at least `timestamp_ms`."""
        return find_by_time(
            self.segments,
            timestamp_ms,
            start_offset=self.table.log_start_offset,
            end_offset=min(end_offset, self.end_offset),
        )

    def find_latest_in_time(self, *, end_offset: int) -> Steps[FoundRecord | None]:
        """Find the record below `end_offset` with the largest timestamp."""
        return find_latest_in_time(
            self.segments, start_offset=self.table.log_start_offset, end_offset=min(end_offset, self.end_offset)
        )

    def aborted_transactions(self, start_offset: Offset, end_offset: Offset) -> tuple[AbortedTransaction, ...]:
        """Return the aborted transactions that overlap an offset range, ordered by first offset.

        Args:
            start_offset: the start of the range. A transaction may have begun before it.
            end_offset: the exclusive end. Above the last stable offset, the result may be incomplete.

        Raises:
            DamageError, OSError: the index of aborted transactions can be neither read nor rebuilt.
        """
        return find_aborted(self.segments, start_offset, end_offset)

    def watch(self, callback: Callable[[], None]) -> None:
        """Call back whenever the log start, high watermark or last stable offset moves, or the partition fails."""
        self._watchers[callback] = None

    def unwatch(self, callback: Callable[[], None]) -> None:
        """Remove a watcher, if it is registered."""
        self._watchers.pop(callback, None)

    def notify(self) -> None:
        """Call all watchers."""
        if self._watchers:
            for callback in list(self._watchers):
                callback()

    # --- advancing ----------------------------------------------------------------------------------------------

    def commit(self, group: WriteGroup) -> None:
        """Apply a write group that a round has stored."""
        if group.is_new_segment:
            self._begin_segment(group.segment)
        group.segment.on_appended(group.headers, group.position)
        self.producers.adopt(group.producers)
        for aborted in group.aborted:
            group.segment.aborted.append(aborted)
            self.has_aborted_transactions = True
        self.end_offset = group.end_offset
        self._stable_end_offset = group.stable_end_offset
        self._move_stable_end()
        size = group.size
        self.size_bytes += size
        self.unpublished_bytes += size

    def follow(
        self, table: TableState, producers: KnownProducers, segments: list[Segment], *, added_bytes: int
    ) -> None:
        """Adopt a newer version that another writer has published. Such a log is never appended to."""
        self.table, self.producers, self.segments = table, producers, segments
        self.end_offset, self._stable_end_offset = table.next_offset, table.last_stable_offset
        self._move_stable_end()
        self.size_bytes += added_bytes
        self.has_aborted_transactions = self.has_aborted_transactions or any(len(each.aborted) for each in segments)
        self.notify()

    def _move_stable_end(self) -> None:
        """Update the last stable offset. It is at least the log start, even if a transaction began before that."""
        self.last_stable_offset = Offset(max(self._stable_end_offset, self.table.log_start_offset))

    def publish(self, version: ClosedVersion, *, now_ms: int, is_in_round: bool) -> None:
        """Apply a published version to the table, and write a checkpoint if one is due.

        A version that was published outside a round brings its own prepared checkpoint, because the producer state and
        segments may have advanced since then.
        """
        self.table.replay(version.decoded)
        self.unpublished_bytes -= sum([group.size for group in version.pending.groups])
        self._move_stable_end()
        self._checkpointer.count(len(version.write.content))
        change = version.pending.change
        if change is not None and (change.removed or change.rewritten):
            self._change_segments(change, now_ms=now_ms)
        prepared = self.prepare_checkpoint(version, self.segments, now_ms=now_ms) if is_in_round else version.checkpoint
        if prepared is not None:
            self._checkpointer.write(self.table, prepared, now_ms=now_ms)
        if change is not None and change.log_start_offset is not None:  # only this can move the last stable offset here
            self.notify()

    def _change_segments(self, change: TableChange, *, now_ms: int) -> None:
        leaving = [*change.removed, *(segment for each in change.rewritten for segment in each.removed)]
        compacted_ends = (each.added.next_offset for each in change.rewritten if is_compacted(each.added.name))
        intact_start = max([self.table.log_start_offset, *compacted_ends])
        self._removed.add(RemovedSegments(self.table.version, now_ms, [each.name for each in leaving], intact_start))
        self.segments = change.applied_to(self.segments)
        self.rewrite_count += bool(change.rewritten)

    def prepare_checkpoint(
        self, version: ClosedVersion, segments: Sequence[Segment], *, now_ms: int
    ) -> PreparedCheckpoint | None:
        """Capture the state of a version that has these segments. Return None if none is due or more is committed."""
        commit = version.decoded.commit
        if commit.end_offset != self.end_offset or not self._checkpointer.is_wanted(commit.version, now_ms=now_ms):
            return None
        return self._checkpointer.prepare(self.producers, segments)

    def write_skipped_checkpoint(self, due: DeltaVersion, *, now_ms: int) -> bool:
        """Write a checkpoint of the newest version if the one due at version `due` was skipped.

        Call it only when all committed data is published. Return True if the checkpoint is durable on return, which is
        the case when background work runs inline.
        """
        if self._checkpointer.is_running or any(version >= due for version in self._checkpointer.durable_versions):
            return False
        self._write_checkpoint(now_ms=now_ms)
        return any(version >= due for version in self._checkpointer.durable_versions)

    def _write_checkpoint(self, *, now_ms: int) -> None:
        prepared = self._checkpointer.prepare(self.producers, self.segments)
        self._checkpointer.write(self.table, prepared, now_ms=now_ms)

    def checkpoint_age_ms(self, *, now_ms: int) -> int:
        """Return the age of the newest checkpoint, or 0 if it covers the newest version."""
        newest, durable = self._checkpointer.last_written_ms, self._checkpointer.durable_versions
        if newest is None or durable[-1:] == (self.table.version,):
            return 0
        return now_ms - newest

    @property
    def sealed_count(self) -> int:
        """The number of segments that receive no more appends. The last one counts if it was rolled or rewritten."""
        is_active = bool(self.segments) and not self.segments[-1].is_rewritten
        return len(self.segments) - (is_active and self._rolled_offset != self.end_offset)

    def roll(self) -> None:
        """Seal the last segment. No write to it may be pending."""
        self._rolled_offset = self.end_offset

    def active_segment(self) -> Segment:
        """Return the segment that receives appends, which is a new empty one if all are sealed."""
        if self.sealed_count < len(self.segments):
            return self.segments[-1]
        return self._files.new(self._directory, base_offset=self.end_offset)

    def _begin_segment(self, segment: Segment) -> None:
        """Add a segment whose first data is committed, and seal the previous one."""
        if self.segments:
            self._seal(self.segments[-1])
        self.segments.append(segment)

    def _seal(self, segment: Segment) -> None:
        rows = segment.take_new_rows(is_last=True)
        self._background.submit(partial(self._write_rows, rows), partial(self._on_rows_written, segment))

    def _write_rows(self, rows: Sequence[NewRows]) -> bool:
        for new_rows in rows:
            new_rows.write(self._files.filesystem)
        return True

    def _on_rows_written(self, segment: Segment, is_written: bool | None) -> None:  # noqa: FBT001  a continuation
        if is_written:
            segment.drop_memory()

    # --- removed files ------------------------------------------------------------------------------------------

    @property
    def has_removed_files(self) -> bool:
        """Whether files of removed segments still exist."""
        return bool(self._removed)

    @property
    def checkpoint_version(self) -> DeltaVersion | None:
        """The version of the newest durable checkpoint, or None if there is none."""
        return max(self._checkpointer.durable_versions, default=None)

    def pin_checkpoint(self, *, is_pinned: bool) -> None:
        """Keep packing away from the newest checkpoint and the later commit files, or end that."""
        self._checkpointer.pinned_version = (self.checkpoint_version or 0) if is_pinned else None

    @property
    def delta_log_usage(self) -> DeltaLogUsage:
        """The number and size of the commit files, packs and checkpoints."""
        return self._checkpointer.usage

    @property
    def stored_bytes(self) -> int:
        """The size of the segments and the delta log."""
        return sum(segment.size for segment in self.segments) + self._checkpointer.usage.size_bytes

    def removed_after_checkpoint(self) -> list[str]:
        """Return the removed segments that a recovery from the newest checkpoint may still read."""
        return self._removed.removed_after(max(self._checkpointer.durable_versions, default=-1))

    @property
    def expiry_limits(self) -> tuple[DeltaVersion, int]:
        """The first version that is not in a full pack, and the offset below which the original records are deleted."""
        return self._checkpointer.first_unpacked, self._removed.gone_offset

    def sweep_removed(self, *, now_ms: int, delay_ms: int | None, is_idle: bool) -> bool:
        """Delete the files of removed segments once `delay_ms` has passed and two checkpoints no longer need them.

        Call it periodically. If `is_idle` is set (all committed data is published), it writes a missing checkpoint. It
        returns True if the next checkpoint needs a new version first.
        """
        durable = self._checkpointer.durable_versions
        while (version := self._removed.due(now_ms=now_ms, delay_ms=delay_ms)) is not None:
            if sum(checkpoint >= version for checkpoint in durable) < CHECKPOINTS_NEEDED:
                break
            self._removed.unlink_due()
        if version is not None and delay_ms is None:
            self._checkpointer.is_urgent = True  # A busy partition is never idle.
        if version is None or not is_idle or self._checkpointer.is_running:
            return False
        if durable and durable[-1] >= self.table.version:
            return True
        self._write_checkpoint(now_ms=now_ms)
        return False
