"""The tasks' side of event journal replication: writes a partition's rows to the store in order.

It uses the rules of the single-process replicator (`journal.replication.partition_replicator`). The state that this
replicator keeps between polls, the position and the quarantined records, is kept by the driver and sent with each
assignment.

A task cannot know that it got all its rows. If its source fails after offset 199 of 500, Spark fails the task, but the
Python function sees an ordinary end of its input and keeps running. So a task moves the pointer only to the last row
that it has applied. The driver calls `complete_partition` for the remaining offsets, after Spark has reported success.
"""

from collections.abc import AsyncIterator, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import ExactlogError, InvariantError
from exactlog.core.model.ids import NO_TIMESTAMP, Offset, TimestampMs, TopicPartition
from exactlog.core.record.record_format import Record
from exactlog.journal.replication.partition_replicator import ActionApplier
from exactlog.journal.replication.quarantine import QuarantinedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.store_ports import JournalStore
from exactlog.pipeline.errors import preserve_hints
from exactlog.pipeline.event_journal.store_cache import StoreAddress, store_of_worker
from exactlog.type_preparation import prepared

if TYPE_CHECKING:
    import pyarrow as pa

COLUMNS: Final = ("topic", "partition", "offset", "timestamp", "key", "value", "headers")
"""The columns that a task reads."""
OUTCOMES: Final = "outcome string"
"""The schema of a task's result, as Spark DDL. Each row is a `PartitionOutcome` in JSON."""
_MICROS_PER_MS: Final = 1_000


class OtherReplicatorError(ExactlogError):
    """Another replicator writes to the same store, or the store was restored to an earlier state."""

    code = "other-replicator"


class PartitionAssignment(Struct, frozen=True, kw_only=True):
    """The work for one partition in a micro-batch.

    Attributes:
        start: the first offset that has not been processed.
        end: the exclusive end of the micro-batch. Offsets without a row are not actions.
        pointer: the store's pointer when the driver last read it.
        parked: the quarantined records before `start`.
        skipped: the offsets that an operator has decided to skip.
    """

    start: int
    end: int
    pointer: int | None
    parked: tuple[QuarantinedRecord, ...] = ()
    skipped: tuple[int, ...] = ()


class BatchAssignment(Struct, frozen=True, kw_only=True):
    """The work of one micro-batch.

    Attributes:
        now_ms: the time written to the store for this batch.
        partitions: the partitions that have new offsets.
        may_be_replay: whether an earlier run may have failed in this batch. Its tasks can outlive it for a moment.
    """

    store: StoreAddress
    now_ms: int
    partitions: Mapping[TopicPartition, PartitionAssignment]
    may_be_replay: bool = False


class PartitionOutcome(Struct, frozen=True, kw_only=True):
    """The result for one partition.

    Attributes:
        pointer: the store's pointer afterwards.
        parked: the partition's quarantined records.
        records: the number of rows processed, excluding those that the store already had.
        actions: the number of actions applied, now or by an earlier attempt.
        refused: the number of actions whose expectation failed.
        forks: the number of appends whose sequence numbers were already taken.
    """

    topic_partition: TopicPartition
    pointer: int | None
    parked: tuple[QuarantinedRecord, ...]
    records: int
    actions: int
    refused: int
    forks: int


class FrozenClock:
    """A `Clock` that is frozen, so that all rows of a micro-batch get the same time."""

    def __init__(self, now_ms: int) -> None:
        self._now_ms = TimestampMs(now_ms)

    def now_ms(self) -> TimestampMs:
        return self._now_ms

    def monotonic_ms(self) -> int:
        return 0


class PartitionTask:
    """Replicates one partition of a micro-batch. `is_retried` means that an earlier attempt may have written."""

    def __init__(
        self,
        topic_partition: TopicPartition,
        assignment: PartitionAssignment,
        store: JournalStore,
        *,
        now_ms: int,
        is_retried: bool,
    ) -> None:
        self._topic_partition = topic_partition
        self._assignment = assignment
        self._is_retried = is_retried
        self._metrics = ReplicationMetrics()
        journal = store.topic(topic_partition.topic).partition(topic_partition.partition)
        self._applier = ActionApplier(topic_partition, journal, FrozenClock(now_ms), self._metrics, snapshots=store)
        for offset in assignment.skipped:
            self._applier.quarantine.skip(offset)

    async def begin(self) -> None:
        """Resume from the store's pointer.

        Raises:
            OtherReplicatorError: the pointer is not where this job left it.
            Retriable: the store is temporarily unavailable.
        """
        assignment, pointer = self._assignment, await self._applier.read_pointer()
        if pointer != assignment.pointer and not (self._is_retried and self._is_between(pointer)):
            raise OtherReplicatorError(
                f"this job left {self._topic_partition} replicated up to {_describe_pointer(assignment.pointer)}, but "
                f"it is now at {_describe_pointer(pointer)}: another replicator writes to the same store, or the "
                "store was restored",
                hint="Run only one replicator for each store. Restart this job, and it resumes from the store's "
                "pointers.",
            )
        self._applier.seek(max(assignment.start, 0 if pointer is None else pointer + 1), assignment.parked)

    async def apply(self, records: list[Record]) -> None:
        """Apply the actions in consecutive records. Raises `Retriable`."""
        if records and records[-1].offset >= self._applier.position:
            await self._applier.apply(records)
            await self.move_to(records[-1].offset + 1)

    async def move_to(self, position: int) -> None:
        """Record that no action before this offset is left to apply. Raises `Retriable`."""
        await self._applier.move_to(position)

    def outcome(self) -> PartitionOutcome:
        counted = self._metrics
        return PartitionOutcome(
            topic_partition=self._topic_partition,
            pointer=self._applier.pointer,
            parked=self._applier.quarantine.records,
            records=int(counted.records.value),
            actions=int(counted.actions.value),
            refused=int(counted.refused.value),
            forks=int(counted.forks.value),
        )

    def _is_between(self, pointer: int | None) -> bool:
        """Return whether an earlier attempt of this task could have left the pointer there."""
        before = -1 if self._assignment.pointer is None else self._assignment.pointer
        return pointer is not None and before < pointer < self._assignment.end


async def complete_partition(
    topic_partition: TopicPartition, outcome: PartitionOutcome | None, assignment: BatchAssignment, store: JournalStore
) -> PartitionOutcome:
    """Move a pointer past the markers and aborted records that end a successful micro-batch.

    Args:
        outcome: the result of the partition's task, or None if the partition had no rows.
    """
    rest = assignment.partitions[topic_partition]
    if outcome is not None:
        if outcome.pointer == rest.end - 1:
            return outcome
        rest = replace(rest, pointer=outcome.pointer, parked=outcome.parked)
    task = PartitionTask(topic_partition, rest, store, now_ms=assignment.now_ms, is_retried=False)
    await task.begin()
    await task.move_to(rest.end)
    completed = task.outcome()
    return completed if outcome is None else replace(outcome, pointer=completed.pointer)


def replicate_rows(batches: "Iterable[pa.RecordBatch]", *, assignment: BatchAssignment) -> "Iterator[pa.RecordBatch]":
    """Map rows with `COLUMNS` to `OUTCOMES`, for `mapInArrow`. One task must get all rows of a partition.

    Raises:
        OtherReplicatorError: another replicator writes to the store.
        Retriable: the store is temporarily unwritable. The task can be retried with the same rows.
    """
    import pyarrow as pa  # noqa: PLC0415  optional dependency
    from pyspark import TaskContext  # noqa: PLC0415

    context = TaskContext.get()
    is_retried = context is not None and context.attemptNumber() > 0
    with preserve_hints(), store_of_worker(assignment.store) as (loop, store):
        outcomes = loop.wait(_replicate(batches, assignment, store, is_retried=is_retried))
    results = [msgspec.json.encode(outcome).decode() for outcome in outcomes]
    yield pa.RecordBatch.from_pydict({"outcome": pa.array(results, pa.string())})


def decode_outcome(text: str) -> PartitionOutcome:
    return msgspec.json.decode(text, type=prepared(PartitionOutcome))


async def _replicate(
    batches: "Iterable[pa.RecordBatch]", assignment: BatchAssignment, store: JournalStore, *, is_retried: bool
) -> list[PartitionOutcome]:
    tasks: dict[TopicPartition, PartitionTask] = {}
    async for topic_partition, records in _by_partition(batches):
        if topic_partition not in tasks:
            if topic_partition not in assignment.partitions:
                raise InvariantError(f"rows of {topic_partition} arrived in a micro-batch that has no offsets of it")
            tasks[topic_partition] = PartitionTask(
                topic_partition,
                assignment.partitions[topic_partition],
                store,
                now_ms=assignment.now_ms,
                is_retried=is_retried or assignment.may_be_replay,
            )
            await tasks[topic_partition].begin()
        await tasks[topic_partition].apply(records)
    return [task.outcome() for task in tasks.values()]


async def _by_partition(batches: "Iterable[pa.RecordBatch]") -> AsyncIterator[tuple[TopicPartition, list[Record]]]:
    """Convert rows to records, grouping consecutive rows of the same partition."""
    for batch in batches:
        columns: dict[str, list[Any]] = {name: batch.column(name).to_pylist() for name in ("topic", "partition")}
        partitions = list(zip(columns["topic"], columns["partition"], strict=True))
        records = records_of(batch)
        start = 0
        for at in range(1, len(partitions) + 1):
            if at == len(partitions) or partitions[at] != partitions[start]:
                yield TopicPartition(*partitions[start]), records[start:at]
                start = at


def records_of(batch: "pa.RecordBatch") -> list[Record]:
    """Convert rows to records. A NULL timestamp becomes `NO_TIMESTAMP`."""
    import pyarrow as pa  # noqa: PLC0415  optional dependency

    micros = batch.column("timestamp").cast(pa.timestamp("us", "UTC")).cast(pa.int64()).to_pylist()
    named = (batch.column(name).to_pylist() for name in ("offset", "key", "value", "headers"))
    return [
        Record(
            Offset(offset),
            NO_TIMESTAMP if time_us is None else TimestampMs(time_us // _MICROS_PER_MS),
            key,
            value,
            tuple((header["name"], header["value"]) for header in headers or ()),
        )
        for time_us, offset, key, value, headers in zip(micros, *named, strict=True)
    ]


def _describe_pointer(pointer: int | None) -> str:
    return "nothing" if pointer is None else f"offset {pointer}"
