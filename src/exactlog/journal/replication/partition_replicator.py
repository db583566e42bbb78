"""Replicating one partition: polls of records go into the store, the journals beside each other, the pointer last.

`ActionApplier` writes what it is given; where that comes from is no concern of it: the replicator in this process and
the tasks of one on Spark have it in common. `PartitionReplicator` knows the log besides, and reads from it what it was
not given.
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final, Protocol

from exactlog.client.tasks import all_of
from exactlog.core.journal.actions import ActionRecord
from exactlog.core.journal.batch_optimizer import optimize_actions
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.purge_cuts import cut_at_purges, is_conditional_purge
from exactlog.core.journal.read_plan import OffsetRange, head_lost
from exactlog.core.model.clock import Clock
from exactlog.core.model.errors import DecodeError, ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.replication.quarantine import Quarantine, QuarantinedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.store_ports import PartitionJournal

_log = logging.getLogger(__name__)

CONCURRENT_KEYS_MAX: Final = 64
"""Journals that are written beside each other: enough to hide a store's latency, and no flood."""
GAP_RECORDS_MAX: Final = 5_000
"""Records of a gap that are applied together."""
GAP_BYTES_MAX: Final = 16 * 1024 * 1024
"""Likewise, of their values."""


class PartitionReader(Protocol):
    """The log of a partition, for whoever was not given all of it."""

    async def start(self, topic_partition: TopicPartition) -> int:
        """The first offset that is left."""

    def records(self, topic_partition: TopicPartition, offsets: OffsetRange) -> AsyncIterator[Record]:
        """The committed records of a stretch that is there. Raises `HeadLost`, `Retriable`."""


PartitionLog = PartitionReader


class ActionApplier:
    """What records of one partition say, carried out in a store: each journal in its order, what cannot be is parked.

    Args:
        place: the partition.
        journal: the store, for this partition.
        clock: for the times in the store.
        metrics: what is counted.

    Attributes:
        parking: what is parked, and what may be passed over.
    """

    def __init__(
        self, topic_partition: TopicPartition, journal: PartitionJournal, clock: Clock, metrics: ReplicationMetrics
    ) -> None:
        self.topic_partition = topic_partition
        self.quarantine = self.parking = Quarantine(topic_partition)
        self._journal = journal
        self._clock = clock
        self._metrics = metrics
        self._pointer: int | None = None
        self._position = 0

    @property
    def pointer(self) -> int | None:
        """Up to which offset the partition is replicated, as far as it is known here; None: nothing is."""
        return self._pointer

    @property
    def position(self) -> int:
        """Everything before this offset has been seen to: it is in the store, or waits."""
        return self._position

    async def read_pointer(self) -> int | None:
        """The pointer as it stands in the store. It is the truth, whatever anybody else says."""
        pointer = await self._journal.pointer()
        self._pointer = None if pointer is None else pointer.offset
        return self._pointer

    def seek(self, position: int, quarantined: Iterable[QuarantinedRecord] = ()) -> None:
        """All before this offset has been seen to; of that, these records are parked."""
        self._position = position
        self.quarantine.restore(quarantined)

    stand_at = seek

    async def move_to(self, position: int) -> None:
        """All before this offset is done: the pointer goes there, or to before the first record that is parked."""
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
        """Carry out what records say, in the order of the log; the pointer stays, but where a purge needs it moved.

        Those before `position` are passed over. Nothing committed may be missing between them and what came before.

        Raises:
            Retriable: the store cannot be written to; the same records may be given again.
        """
        records = [record for record in records if record.offset >= self._position]
        for group in cut_at_purges(self._decoded(records)):
            if any(map(is_conditional_purge, group)):
                await self.move_to(group[0].offset)  # what is before it never comes again
            await self._apply_group(group)
        self._metrics.records.inc(len(records))

    def _decoded(self, records: Sequence[Record]) -> list[ActionRecord]:
        """Their actions, in order; a record that cannot be read is parked."""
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
        slots = asyncio.Semaphore(CONCURRENT_KEYS_MAX)
        by_key = self._by_key(group)
        await all_of(self._apply_key(key_id, actions, slots) for key_id, actions in by_key.items())

    def _by_key(self, group: Sequence[ActionRecord]) -> dict[str, list[ActionRecord]]:
        """The actions of each journal, without those that wait.

        A purge on terms waits as well where a record before it is parked: the pointer cannot pass what came before it.
        """
        first_quarantined = self.quarantine.first_offset
        by_key: defaultdict[str, list[ActionRecord]] = defaultdict(list)
        for action in group:
            key_id = action.key.id
            if self.quarantine.is_blocked(key_id, action.offset):
                continue
            if first_quarantined is not None and first_quarantined < action.offset and is_conditional_purge(action):
                self._quarantine_record(
                    key_id, action.offset, f"a purge on terms waits for offset {first_quarantined}, which is parked"
                )
                continue
            by_key[key_id].append(action)
        return by_key

    async def _apply_key(self, key_id: str, actions: list[ActionRecord], slots: asyncio.Semaphore) -> None:
        """One journal; what is wrong with it is its own affair."""
        async with slots:
            for group in (actions, *([action] for action in actions)):
                try:
                    plan = await self._journal.key(key_id).apply(optimize_actions(group), now_ms=self._clock.now_ms())
                except ExactlogError as error:
                    if error.retryable:
                        raise
                    if len(group) > 1:
                        continue  # one after the other then: those before the bad one count
                    self._quarantine_record(key_id, group[0].offset, str(error))
                    return
                self._metrics.actions.inc(len(group))
                self._metrics.refused.inc(len(plan.refused))
                for fork in plan.forks:
                    self._metrics.forks.inc()
                    _log.warning(
                        "%s offset %d, journal %s: events %d to %d were appended when it had come to %d already",
                        self.topic_partition,
                        fork.offset,
                        key_id,
                        fork.range.first,
                        fork.range.last,
                        fork.last_seq_nr,
                    )
                if group is actions:
                    return

    def _quarantine_record(self, key_id: str | None, offset: int, reason: str) -> None:
        quarantined = self.quarantine.add(key_id, offset, reason)
        if quarantined.offset == offset:
            _log.error("%s offset %d, journal %s: parked: %s", self.topic_partition, offset, key_id, reason)


class PartitionReplicator:
    """One partition. What it was given before, or is in the store already, it passes over."""

    def __init__(
        self,
        topic_partition: TopicPartition,
        journal: PartitionJournal,
        log: PartitionReader,
        clock: Clock,
        metrics: ReplicationMetrics,
    ) -> None:
        self.topic_partition = topic_partition
        self._applier = ActionApplier(topic_partition, journal, clock, metrics)
        self._log = log
        self._is_open = False

    @property
    def quarantine(self) -> Quarantine:
        """What is parked, and what may be passed over."""
        return self._applier.quarantine

    parking = quarantine

    @property
    def pointer(self) -> int | None:
        """Up to which offset the partition is replicated, as far as it is known here; None: nothing is."""
        return self._applier.pointer

    async def apply(self, records: Sequence[Record]) -> None:
        """Replicate what was read of the partition, in the order of the log.

        Where it does not follow what came before (another replicator had the partition meanwhile, or the group has
        committed more than the store has), what lies between is read from the log first.

        Raises:
            Retriable: the store cannot be written to; the same records may be given again.
            HeadLost: what lies between is gone.
        """
        first, last = records[0].offset, records[-1].offset
        if last < self._applier.position:
            return
        if not self._is_open or first > self._applier.position:
            await self.catch_up(first)
        await self._applier.apply(records)
        await self._applier.move_to(last + 1)

    async def skip(self, offset: int) -> None:
        """Pass over a record that is parked, and replicate what waited behind it."""
        self.quarantine.skip(offset)
        if self._is_open:
            await self.catch_up(self._applier.position)

    async def catch_up(self, before: int) -> None:
        """Go on from the pointer of the store, whatever the group has committed, and read from the log up to an offset.

        Raises:
            Retriable, HeadLost: as `apply`.
        """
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
                await self._applier.apply(gap)
                gap.clear()
                gap_bytes = 0
        await self._applier.apply(gap)
        await self._applier.move_to(before)


def _key_id(record: Record) -> str | None:
    try:
        return None if record.key is None else record.key.decode()
    except UnicodeDecodeError:
        return None
