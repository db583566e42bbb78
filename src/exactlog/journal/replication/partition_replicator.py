"""Replicates one partition: applies each poll to the store, and moves the pointer last.

`ActionApplier` applies the records that it is given. The in-process replicator and the Spark tasks both use it.
`PartitionReplicator` adds access to the log, and fills any gap between the store's pointer and those records.

The *pointer* says that the store has every action up to an offset. Readers take only the later actions from the log,
and a trim may delete the earlier ones. So the pointer must never pass an action that is not stored. It moves after the
writes, and stays before a quarantined record, even while other journals advance.

A crash between the writes and the move replays some actions. That is harmless, because a journal's head row has the
offset of its last action. A purge deletes that row, so the pointer must pass the journal's earlier actions before the
purge is applied. See `cut_at_purges`.
"""

import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from exactlog.core.journal.actions import ActionRecord, Delete, Purge
from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.key_plan import KeyPlan
from exactlog.core.journal.purge_cuts import cut_at_purges, is_conditional_purge
from exactlog.core.journal.read_plan import OffsetRange, head_lost
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.log.trim_retry import retry_after_trim
from exactlog.journal.replication.quarantine import Quarantine, QuarantinedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.store_ports import BulkJournal, Outcomes, PartitionJournal, SnapshotStore
from exactlog.journal.stores.write_path import apply_each

_log = logging.getLogger(__name__)

GAP_RECORDS_MAX: Final = 5_000
"""Records of a gap that are applied together."""
GAP_BYTES_MAX: Final = 16 * 1024 * 1024
"""The limit for the value bytes of those records."""


class PartitionReader(Protocol):
    """Reads the records of a partition that a replicator was not given."""

    async def start(self, topic_partition: TopicPartition) -> int:
        """Return the first offset from which no record is missing."""

    def records(self, topic_partition: TopicPartition, offsets: OffsetRange) -> AsyncIterator[Record]:
        """Yield the committed records of an offset range. Raises `HeadLost` and `Retriable`."""


class ActionApplier:
    """Applies one partition's records to a store, in log order for each journal, and quarantines bad records.

    Args:
        topic_partition: the partition.
        journal: the store's writer for this partition.
        clock: the source of the store's `created` and `updated` times.
        metrics: the counters to update.
        snapshots: the store's snapshots, of which an erasure deletes those that show only erased events.

    Attributes:
        quarantine: the quarantined and skipped records.
    """

    def __init__(
        self,
        topic_partition: TopicPartition,
        journal: PartitionJournal,
        clock: Clock,
        metrics: ReplicationMetrics,
        *,
        snapshots: SnapshotStore | None = None,
    ) -> None:
        self._snapshots = snapshots
        self.topic_partition = topic_partition
        self.quarantine = Quarantine(topic_partition)
        self._journal = journal
        self._bulk = journal if isinstance(journal, BulkJournal) else None
        self._clock = clock
        self._metrics = metrics
        self._pointer: int | None = None
        self._position = 0

    @property
    def pointer(self) -> int | None:
        """The last replicated offset that this object knows of, or None."""
        return self._pointer

    @property
    def position(self) -> int:
        """The next offset to process. Every earlier record is applied, quarantined, or blocked by the quarantine."""
        return self._position

    async def read_pointer(self) -> int | None:
        """Read the pointer from the store, which is the authority on replication progress."""
        pointer = await self._journal.pointer()
        self._pointer = None if pointer is None else pointer.offset
        return self._pointer

    def seek(self, position: int, quarantined: Iterable[QuarantinedRecord] = ()) -> None:
        """Set the position, and replace the quarantine by these records from before it."""
        self._position = position
        self.quarantine.restore(quarantined)
        self.forget_heads()

    def forget_heads(self) -> None:
        """See `BulkJournal.forget_heads`."""
        if self._bulk is not None:
            self._bulk.forget_heads()

    async def move_to(self, position: int) -> None:
        """Advance the position, and move the pointer up to it or to just before the first quarantined record."""
        self._position = max(self._position, position)
        first_quarantined = self.quarantine.first_offset
        target = self._position - 1 if first_quarantined is None else min(self._position, first_quarantined) - 1
        if target < 0 or (self._pointer is not None and target <= self._pointer):
            return
        now_ms = self._clock.now_ms()
        if self._pointer is None:
            await self._journal.create_pointer(target, now_ms=now_ms)
        else:
            await self._journal.move_pointer(target, now_ms=now_ms)
        self._pointer = target

    # --- the journals -------------------------------------------------------------------------------------------------

    async def apply(self, records: Sequence[Record]) -> None:
        """Apply records in log order. The pointer moves only where a purge requires it.

        Records before `position` are skipped. The caller must not leave out any committed record after it.

        Raises:
            Retriable: the store is unavailable. The call can be repeated with the same records.
        """
        records = [record for record in records if record.offset >= self._position]
        for group in cut_at_purges(self._decoded(records)):
            if any(isinstance(record.action, Purge) for record in group):
                await self.move_to(group[0].offset)  # earlier actions must not be replayed
            await self._apply_group(group)
        self._metrics.records.inc(len(records))

    def _decoded(self, records: Sequence[Record]) -> list[ActionRecord]:
        """Decode the records' actions in order, and quarantine malformed records."""
        decoded = []
        for record in records:
            if self.quarantine.is_skipped(record.offset):
                continue
            try:
                action = decode_action(self.topic_partition, record)
            except DecodeError as error:
                self._quarantine_record(_key_id(record), record.offset, str(error))
                continue
            if action is not None:
                decoded.append(action)
        return decoded

    async def _apply_group(self, group: Sequence[ActionRecord]) -> None:
        by_key = self._by_key(group)
        for key_id, outcome in (await self._write(by_key)).items():
            if isinstance(outcome, KeyPlan):
                self._report(key_id, outcome, actions=len(by_key[key_id]))
                await self._erase_snapshots(by_key[key_id], outcome)
            else:
                await self._apply_singly(key_id, by_key[key_id])

    async def _write(self, by_key: Mapping[str, Sequence[ActionRecord]]) -> Outcomes:
        batches = {key_id: optimize_actions(actions) for key_id, actions in by_key.items()}
        now_ms = self._clock.now_ms()
        if self._bulk is not None:
            return await self._bulk.apply_all(batches, now_ms=now_ms)
        return await apply_each(batches, lambda key_id: self._journal.key(key_id).apply(batches[key_id], now_ms=now_ms))

    def _by_key(self, group: Sequence[ActionRecord]) -> dict[str, list[ActionRecord]]:
        """Group actions by journal, leaving out those that a quarantined record blocks.

        A conditional purge after any quarantined record is quarantined too, because the pointer cannot be moved up to
        it.
        """
        first_quarantined = self.quarantine.first_offset
        by_key: defaultdict[str, list[ActionRecord]] = defaultdict(list)
        for action in group:
            key_id = action.key.id
            if self.quarantine.is_blocked(key_id, action.offset):
                continue
            if first_quarantined is not None and first_quarantined < action.offset and is_conditional_purge(action):
                self._quarantine_record(
                    key_id,
                    action.offset,
                    f"this conditional purge must wait for the quarantined record at offset {first_quarantined}",
                )
                continue
            by_key[key_id].append(action)
        return by_key

    async def _apply_singly(self, key_id: str, actions: Sequence[ActionRecord]) -> None:
        """Apply a journal's actions one at a time after a permanent error, and quarantine the first that fails."""
        for action in actions:
            outcome = (await self._write({key_id: [action]}))[key_id]
            if not isinstance(outcome, KeyPlan):
                self._quarantine_record(key_id, action.offset, str(outcome))
                return
            self._report(key_id, outcome, actions=1)
            await self._erase_snapshots([action], outcome)

    async def _erase_snapshots(self, applied: Sequence[ActionRecord], plan: KeyPlan) -> None:
        """Delete the snapshots before the last erased event. The time limit protects a later incarnation's."""
        if self._snapshots is None or plan.head is None:
            return
        for record in applied:
            action = record.action
            if type(action) is Delete and action.erase and action.to > 1 and action.expect.holds(plan.head.state):
                await self._snapshots.delete_snapshots(
                    record.key, to_seq_nr=action.to - 1, to_timestamp_ms=record.timestamp_ms
                )

    def _report(self, key_id: str, plan: KeyPlan, *, actions: int) -> None:
        self._metrics.actions.inc(actions)
        self._metrics.refused.inc(len(plan.refused))
        for fork in plan.forks:
            self._metrics.forks.inc()
            _log.warning(
                "%s offset %d, journal %s: events %d to %d reuse sequence numbers; those up to %d are ignored",
                self.topic_partition,
                fork.offset,
                key_id,
                fork.range.first,
                fork.range.last,
                fork.last_seq_nr,
            )

    def _quarantine_record(self, key_id: str | None, offset: int, reason: str) -> None:
        quarantined = self.quarantine.add(key_id, offset, reason)
        if quarantined.offset == offset:
            _log.error(
                "%s offset %d, journal %s: the record is quarantined, and blocks this journal until it is skipped: %s",
                self.topic_partition,
                offset,
                key_id,
                reason,
            )


class PartitionReplicator:
    """Replicates one partition. It skips records that it has already processed or that the store already has.

    `before_apply` is awaited with the end offset of the records that are about to be written to the store.
    """

    def __init__(
        self,
        topic_partition: TopicPartition,
        journal: PartitionJournal,
        log: PartitionReader,
        clock: Clock,
        metrics: ReplicationMetrics,
        *,
        before_apply: Callable[[int], Awaitable[None]] | None = None,
        snapshots: SnapshotStore | None = None,
    ) -> None:
        self._before_apply = before_apply
        self.topic_partition = topic_partition
        self._applier = ActionApplier(topic_partition, journal, clock, metrics, snapshots=snapshots)
        self._log = log
        self._is_open = False

    @property
    def quarantine(self) -> Quarantine:
        """The quarantined and skipped records."""
        return self._applier.quarantine

    @property
    def pointer(self) -> int | None:
        """The last replicated offset that this object knows of, or None."""
        return self._applier.pointer

    async def apply(self, records: Sequence[Record]) -> None:
        """Apply fetched records, given in log order, and move the pointer.

        If they do not follow the previous ones, for example after a rebalance, the gap is read from the log first.

        Raises:
            Retriable: the store is unavailable. The call can be repeated with the same records.
            HeadLost: records of the gap were deleted from the log.
        """
        first, last = records[0].offset, records[-1].offset
        if last < self._applier.position:
            return
        if not self._is_open or first > self._applier.position:
            await self.catch_up(first)
        await self._apply(records)
        await self._applier.move_to(last + 1)

    def forget_heads(self) -> None:
        """See `BulkJournal.forget_heads`."""
        self._applier.forget_heads()

    async def skip(self, offset: int) -> None:
        """Skip a quarantined record, and replicate the actions that it blocked."""
        self.quarantine.skip(offset)
        if self._is_open:
            await self.catch_up(self._applier.position)

    async def catch_up(self, before: int) -> None:
        """Replicate from the store's pointer up to offset `before`. Raises the errors of `apply`."""
        await retry_after_trim(partial(self._catch_up, before), is_lost=self._lacks_records)

    async def _lacks_records(self) -> bool:
        log_start = await self._log.start(self.topic_partition)  # first, because another replicator may be advancing
        pointer = await self._applier.read_pointer()
        return log_start > (0 if pointer is None else pointer + 1)

    async def _catch_up(self, before: int) -> None:
        pointer = await self._applier.read_pointer()
        position = 0 if pointer is None else pointer + 1
        if position < before and position < (log_start := await self._log.start(self.topic_partition)):
            raise head_lost(self.topic_partition, position, log_start)
        self._applier.seek(position)
        self._is_open = True
        if position >= before:
            return
        gap: list[Record] = []
        gap_bytes = 0
        async for record in self._log.records(self.topic_partition, OffsetRange(position, before)):
            gap.append(record)
            gap_bytes += len(record.value or b"")
            if len(gap) == GAP_RECORDS_MAX or gap_bytes >= GAP_BYTES_MAX:
                await self._apply(gap)
                gap.clear()
                gap_bytes = 0
        await self._apply(gap)
        await self._applier.move_to(before)

    async def _apply(self, records: Sequence[Record]) -> None:
        if records and self._before_apply is not None:
            await self._before_apply(records[-1].offset + 1)
        await self._applier.apply(records)


def _key_id(record: Record) -> str | None:
    try:
        return None if record.key is None else record.key.decode()
    except UnicodeDecodeError:
        return None
