"""The `TopicJournal` and `PartitionJournal` implementations that all built-in stores share."""

from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Final, Protocol

from exactlog.concurrency.tasks import all_of
from exactlog.core.journal.batches import Batch
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.key_plan import KeyPlan, PlanContext
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.rows import SEGMENT_SIZE_MIN, PointerRow
from exactlog.core.model.errors import ExactlogError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.store_ports import KeyJournal, Outcomes
from exactlog.journal.stores.errors import StoreAccessError, StoreSchemaError
from exactlog.journal.stores.lost_writes import RollbackGuard

SEGMENT_SIZE_MAX = 2**31 - 1
"""The largest value of kafka-journal's `segment_size` column."""
CONCURRENT_KEYS_MAX: Final = 64
"""Journals written concurrently: enough to hide a store's latency without overloading it."""


class WrittenTables(Protocol):
    """The operations that a store provides to `PartitionTier`."""

    async def pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """See `PartitionJournal.pointer`."""

    async def raise_pointer(self, topic_partition: TopicPartition, offset: int, *, now_ms: int) -> None:
        """Create the pointer, or move it forward. A lower offset is ignored."""

    def key_journal(self, key: JournalKey, context_at: Callable[[int], PlanContext]) -> KeyJournal:
        """Return the writer for one journal. `context_at` builds the plan context for a time in epoch milliseconds."""


class TopicTier:
    """A store's `TopicJournal`. `open_partition` creates the writer for one partition."""

    def __init__(self, topic: str, open_partition: Callable[[TopicPartition], PartitionTier]) -> None:
        self._topic = topic
        self._open_partition = open_partition

    def partition(self, partition: int) -> PartitionTier:
        """See `TopicJournal.partition`."""
        return self._open_partition(TopicPartition(self._topic, partition))


class PartitionTier:
    """A store's `PartitionJournal`."""

    def __init__(self, tables: WrittenTables, topic_partition: TopicPartition, *, segment_size: int) -> None:
        self._tables = tables
        self._topic_partition = topic_partition
        self._segment_size = segment_size

    async def pointer(self) -> PointerRow | None:
        """See `PartitionJournal.pointer`."""
        return await self._tables.pointer(self._topic_partition)

    async def create_pointer(self, offset: int, *, now_ms: int) -> None:
        """Create the pointer. If another replicator already has, move it instead and keep `created`."""
        await self._tables.raise_pointer(self._topic_partition, offset, now_ms=now_ms)

    async def move_pointer(self, offset: int, *, now_ms: int) -> None:
        """See `PartitionJournal.move_pointer`."""
        await self._tables.raise_pointer(self._topic_partition, offset, now_ms=now_ms)

    def key(self, key_id: str) -> KeyJournal:
        """See `PartitionJournal.key`."""
        return self._tables.key_journal(JournalKey(self._topic_partition.topic, key_id), self._context_at)

    def _context_at(self, now_ms: int) -> PlanContext:
        return PlanContext(topic_partition=self._topic_partition, now_ms=now_ms, segment_size=self._segment_size)


class GuardedTables(WrittenTables, Protocol):
    """The operations that a store provides to `GuardedPartition`."""

    async def stored_pointer(self, topic_partition: TopicPartition) -> PointerRow | None:
        """Return a partition's pointer. Unlike `pointer`, it promises nothing about later reads."""

    async def raise_pointer(
        self, topic_partition: TopicPartition, offset: int, *, now_ms: int, guard: RollbackGuard | None = None
    ) -> None:
        """Do what `WrittenTables.raise_pointer` does, unless the guard raises."""


class GuardedPartition(PartitionTier):
    """The `PartitionJournal` of a store that can lose writes. See `lost_writes.py`."""

    _tables: GuardedTables

    def __init__(self, tables: GuardedTables, topic_partition: TopicPartition, *, segment_size: int) -> None:
        super().__init__(tables, topic_partition, segment_size=segment_size)
        self._guard = RollbackGuard(topic_partition)

    async def pointer(self) -> PointerRow | None:
        """See `PartitionJournal.pointer`."""
        pointer = await self._tables.stored_pointer(self._topic_partition)
        self.resume_from(pointer)
        return pointer

    def resume_from(self, pointer: PointerRow | None) -> None:
        """Stop relying on the writes after a pointer, because the caller is going to repeat them."""
        self._guard = RollbackGuard(self._topic_partition, pointer)

    async def move_pointer(self, offset: int, *, now_ms: int) -> None:
        """See `PartitionJournal.move_pointer`."""
        await self._tables.raise_pointer(self._topic_partition, offset, now_ms=now_ms, guard=self._guard)
        self._guard.pointer = max(self._guard.pointer, offset)

    create_pointer = move_pointer


async def apply_each(key_ids: Collection[str], apply: Callable[[str], Awaitable[KeyPlan]]) -> Outcomes:
    """Call `apply` for several journals concurrently. A temporary error is raised once no call is in flight."""
    outcomes: dict[str, KeyPlan | ExactlogError] = {}
    pending = iter(key_ids)

    async def work() -> None:
        for key_id in pending:
            try:
                outcomes[key_id] = await apply(key_id)
            except ExactlogError as error:
                if not is_caused_by_journal(error):
                    raise
                outcomes[key_id] = error

    await all_of(work() for _ in range(min(len(key_ids), CONCURRENT_KEYS_MAX)))
    return outcomes


def is_caused_by_journal(error: ExactlogError) -> bool:
    """Return whether a write failed because of its actions and not the store. Only then are they quarantined."""
    return not (error.retryable or isinstance(error, StoreAccessError | StoreSchemaError))


def after_pointer(batches: Sequence[Batch], pointer: PointerRow | None) -> Sequence[Batch]:
    """Return the batches that the pointer has not passed. Applying the others could bring a purged journal back."""
    return batches if pointer is None else [batch for batch in batches if batch.offset > pointer.offset]


def check_segment_size(segment_size: int) -> int:
    """Return the segment size. Raises `JournalInputError` unless it is from 2 to 2^31-1."""
    if not SEGMENT_SIZE_MIN <= segment_size <= SEGMENT_SIZE_MAX:
        raise JournalInputError(
            f"the segment size must be from {SEGMENT_SIZE_MIN} to {SEGMENT_SIZE_MAX}, not {segment_size}",
            hint="the size applies to new journals only; existing ones keep theirs",
        )
    return segment_size
