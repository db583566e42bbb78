"""The driver's side of event journal replication: tracks each partition's position and assigns work to tasks.

Before a query starts, the driver brings the store up to the checkpoint. The two can differ after a crash, after records
were quarantined, or with a new store. Each micro-batch then becomes an assignment for the tasks, and their outcomes are
the starting point of the next one.

Spark's checkpoint and the store cannot commit together. If the store is ahead, Spark replays a batch, and the tasks
skip the offsets up to the pointer. If the store is behind, Spark never delivers the missing offsets again, and the next
batch would move the pointer over them. So `begin` reads that gap from the log itself.

`write` reads the store's positions before it polls the log, because newer positions could look like a log that has lost
records. It records the log's identity, epochs and ends before any task writes. Otherwise a crash could leave rows in
the store with nothing to show that a restored log lacks them.
"""

import logging
import time
import uuid
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct, field
from msgspec.structs import replace

from exactlog.client.ports import ClientSettings
from exactlog.core.journal.rows import SEGMENT_SIZE_DEFAULT
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.log.store_positions import StorePositions, record_applied_end
from exactlog.journal.metrics import JournalMetrics
from exactlog.journal.replication.partition_replicator import PartitionReader, PartitionReplicator
from exactlog.journal.replication.quarantine import QuarantinedRecord, SkippedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.settings import JournalSettings
from exactlog.node.clock import SystemClock
from exactlog.pipeline.errors import CHECKS, explain, preserve_hints
from exactlog.pipeline.event_journal.checkpoint import JournalCheckpoint
from exactlog.pipeline.event_journal.store_cache import OpenedStore, StoreAddress
from exactlog.pipeline.event_journal.tasks import (
    COLUMNS,
    OUTCOMES,
    BatchAssignment,
    PartitionAssignment,
    PartitionOutcome,
    complete_partition,
    decode_outcome,
    replicate_rows,
)
from exactlog.pipeline.event_journal.topics import DirectoryLog, JournalTopics, LogState, check_positions
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent
from exactlog.pipeline.read.stream_offsets import OtherLogError
from exactlog.pipeline.spark.memory import limited_arrow_batches

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

_log = logging.getLogger(__name__)

Notify = Callable[[TopicPartition, int], None]
"""Called with a partition and the offset up to which the store is complete. A restart may repeat a call."""

BYTES_PER_BATCH_DEFAULT: Final = 64 * 1024 * 1024
"""The amount of the log in one micro-batch."""
POLLS_MAX: Final = 4
POLL_INTERVAL_S: Final = 0.5
"""A data directory can briefly lag behind the broker from which the store was replicated, so it is polled again."""


def _ignore_notification(_topic_partition: TopicPartition, _offset: int) -> None:
    """Ignore the notification."""


class ReplicationSettings(Struct, frozen=True, kw_only=True):
    """The settings of the replication job.

    Attributes:
        bytes_per_batch: the approximate amount of the log in one micro-batch. Spark's Kafka source has no byte limit
            and takes a million offsets instead.
        segment_size: the segment size of new journals.
        clock: supplies the times in the store. All rows of a micro-batch get the same time.
        metrics: the counters that the job updates.
        notify: called with a partition and the offset up to which the store is complete.
    """

    bytes_per_batch: int = BYTES_PER_BATCH_DEFAULT
    segment_size: int = SEGMENT_SIZE_DEFAULT
    clock: Clock = field(default_factory=SystemClock)
    metrics: ReplicationMetrics = field(default_factory=ReplicationMetrics)
    notify: Notify = _ignore_notification


class StoppedBeforeBatch(Exception):  # noqa: N818  control flow, not an error
    """Ends the query after a stop request, before a micro-batch has written anything."""


class JournalDriver:
    """One run of the job.

    Args:
        checkpoint: the query's open checkpoint.
        options: the read options of the log.
        store: the driver's own connection to the store.
        skipped: the records that an operator has decided to skip.

    Attributes:
        rows: the number of records processed.
        batches: the number of micro-batches that had any.
        is_held: if set, no further micro-batch starts.
    """

    def __init__(
        self,
        *,
        checkpoint: JournalCheckpoint,
        topics: JournalTopics,
        options: ReadOptions,
        store: OpenedStore,
        skipped: Collection[SkippedRecord],
        settings: ReplicationSettings,
    ) -> None:
        self.rows = 0
        self.batches = 0
        self.is_held = False
        self._checkpoint = checkpoint
        self._topics = topics
        self._options = options
        self._opened = store
        self._address = replace(store.address, run_id=str(uuid.uuid4()))
        self._skipped: dict[TopicPartition, tuple[int, ...]] = {}
        CHECKS.collection("skipped", skipped)
        for record in skipped:
            self._skipped[record.place] = (*self._skipped.get(record.place, ()), record.offset)
        self._clock = settings.clock
        self._metrics = settings.metrics
        self._notify = settings.notify
        self._names: tuple[str, ...] = ()
        self._positions: dict[TopicPartition, int] = {}
        self._pointers: dict[TopicPartition, int | None] = {}
        self._quarantined: dict[TopicPartition, tuple[QuarantinedRecord, ...]] = {}
        self._extents: Mapping[TopicPartition, Extent] = {}

    # --- State --------------------------------------------------------------------------------------------------------

    @property
    def pointers(self) -> dict[TopicPartition, int]:
        """Return the last replicated offset of each partition."""
        return {
            topic_partition: pointer
            for topic_partition, pointer in sorted(self._pointers.items())
            if pointer is not None
        }

    @property
    def parked(self) -> tuple[QuarantinedRecord, ...]:
        """Return the quarantined records."""
        return tuple(record for _, records in sorted(self._quarantined.items()) for record in records)

    def lag(self) -> int:
        """Poll the log and return the number of offsets left to replicate."""
        self._extents = self._topics.poll().extents
        return self.lag_at_last_batch()

    def lag_at_last_batch(self) -> int:
        """Return the number of offsets left, as of the start of the last micro-batch."""
        return sum(
            max(0, extent.end_offset - self._position(topic_partition))
            for topic_partition, extent in self._extents.items()
        )

    def _position(self, topic_partition: TopicPartition) -> int:
        """Return the next offset to process."""
        pointer = self._pointers.get(topic_partition)
        return max(self._positions.get(topic_partition, 0), 0 if pointer is None else pointer + 1)

    # --- before a query -----------------------------------------------------------------------------------------------

    def begin(self, names: Sequence[str]) -> None:
        """Bring the store up to the checkpoint.

        Raises:
            HeadLost: retention deleted records that were not replicated.
            StoreMismatch: the store was filled from another topic of the same name.
            OtherLogError, Repartitioned, OtherQueryError: see `JournalCheckpoint.check` and `check_positions`.
            Retriable: the store or the log is temporarily unavailable.
        """
        self._names = tuple(names)
        self._topics.narrow(names)
        self._positions = {
            topic_partition: position
            for topic_partition, position in self._checkpoint.committed().items()
            if topic_partition.topic in self._names
        }
        self._quarantined = {}
        self._pointers = self._opened.loop.wait(self._read_pointers())
        stored = self._opened.loop.wait(self._read_store_positions())
        state = self._poll_until_consistent()
        self._opened.loop.wait(self._bind_store(stored, state))
        for topic_partition in state.extents:
            self._pointers.setdefault(topic_partition, None)
        behind = [
            topic_partition
            for topic_partition, position in self._positions.items()
            if self._is_behind(topic_partition, position)
        ]
        if behind:
            self._opened.loop.wait(self._record_applied_ends(behind, state))
            self._opened.loop.wait(self._catch_up(sorted(behind)))

    async def _read_pointers(self) -> dict[TopicPartition, int | None]:
        found: dict[TopicPartition, int | None] = {}
        for name in self._names:
            for partition, pointer in (await self._opened.store.pointers(name)).items():
                found[TopicPartition(name, partition)] = pointer.offset
        return found

    async def _read_store_positions(self) -> list[StorePositions]:
        return [await StorePositions.read(self._opened.store, name) for name in self._names]

    async def _bind_store(self, stored: Sequence[StorePositions], state: LogState) -> None:
        """Check the store against a later poll of the log, and record the log's epochs in it."""
        for positions in stored:
            positions.check(state.histories_of(positions.topic))
            await positions.record(self._opened.store, state.histories_of(positions.topic))

    async def _record_applied_ends(self, partitions: Collection[TopicPartition], state: LogState) -> None:
        """Record that the store is about to depend on these partitions up to their high watermarks.

        Spark's rows do not show their transactions. So the commit markers, without which a restore would abort the
        rows, can be anywhere before the end of a poll that followed the planning of the batch.
        """
        for topic_partition in partitions:
            await record_applied_end(self._opened.store, topic_partition, state.histories[topic_partition].end_offset)

    def _poll_until_consistent(self) -> LogState:
        polls_left = POLLS_MAX if self._options.path is not None else 1
        while True:
            polls_left -= 1
            state = self._topics.poll()
            try:
                self._check(state)
            except OtherLogError:
                if not polls_left:
                    raise
                time.sleep(POLL_INTERVAL_S)
            else:
                return state

    def _check(self, state: LogState) -> None:
        """Verify that the run can continue.

        A quarantined record holds the pointer back, but this run has already read past it. So retention may have
        deleted those offsets without harm.
        """
        self._checkpoint.check(state.topics)
        processed = {
            topic_partition: self._positions[topic_partition] - 1
            for topic_partition, parked in self._quarantined.items()
            if parked
        }
        pointers = {**self._pointers, **processed}
        check_positions(state.extents, positions=self._positions, pointers=pointers, names=self._names)

    def _is_behind(self, topic_partition: TopicPartition, position: int) -> bool:
        pointer = self._pointers.get(topic_partition)
        return (0 if pointer is None else pointer + 1) < position

    async def _catch_up(self, partitions: Sequence[TopicPartition]) -> None:
        """Replicate the gap between the store and the checkpoint. This finds the quarantined records again."""
        async with self._log_of_gaps() as log:
            for topic_partition in partitions:
                journal = self._opened.store.topic(topic_partition.topic).partition(topic_partition.partition)
                replicator = PartitionReplicator(
                    topic_partition, journal, log, self._clock, self._metrics, snapshots=self._opened.store
                )
                for offset in self._skipped.get(topic_partition, ()):
                    replicator.quarantine.skip(offset)
                await replicator.catch_up(self._positions[topic_partition])
                self._update_partition(topic_partition, replicator.pointer, replicator.quarantine.records)

    @asynccontextmanager
    async def _log_of_gaps(self) -> AsyncIterator[PartitionReader]:
        connection = self._options.connection
        if connection is None:
            with closing(DirectoryLog(self._options)) as directory:
                yield directory
            return
        async with connection.client(ClientSettings(client_id="exactlog-spark")) as client:
            no_progress_ms = JournalSettings().no_progress_ms
            yield ActionLog(client, self._clock, no_progress_ms=no_progress_ms, metrics=JournalMetrics())

    # --- a micro-batch ------------------------------------------------------------------------------------------------

    def write(self, batch: "DataFrame", batch_id: int) -> None:
        """Replicate one micro-batch, as the `foreachBatch` function. Records already in the store are skipped.

        Raises:
            StoppedBeforeBatch: the job is stopping, and nothing was written.
            ExactlogError: an error of `begin` or of a task.
        """
        if self.is_held:
            raise StoppedBeforeBatch
        with preserve_hints():
            stored = self._opened.loop.wait(self._read_store_positions())
            state = self._topics.poll()
            self._extents = state.extents
            self._check(state)
            self._opened.loop.wait(self._bind_store(stored, state))
            ends = self._checkpoint.ends_of(batch_id)
            partitions = {
                topic_partition: self._assignment(topic_partition, end)
                for topic_partition, end in ends.items()
                if topic_partition.topic in self._names and end > self._positions.get(topic_partition, 0)
            }
            self._checkpoint.note(
                {topic_partition.topic: state.topics[topic_partition.topic] for topic_partition in partitions}
            )
            self._opened.loop.wait(self._record_applied_ends(partitions, state))
            assignment = BatchAssignment(
                store=self._address, now_ms=self._clock.now_ms(), partitions=partitions, may_be_replay=not self.batches
            )
            outcomes = {outcome.topic_partition: outcome for outcome in _of_tasks(batch, assignment)}
            for topic_partition in partitions:
                outcome = self._opened.loop.wait(
                    complete_partition(topic_partition, outcomes.get(topic_partition), assignment, self._opened.store)
                )
                self._positions[topic_partition] = ends[topic_partition]
                self._apply_outcome(outcome)
            self.batches += bool(partitions)

    def _assignment(self, topic_partition: TopicPartition, end: int) -> PartitionAssignment:
        return PartitionAssignment(
            start=self._positions.get(topic_partition, 0),
            end=end,
            pointer=self._pointers.get(topic_partition),
            parked=self._quarantined.get(topic_partition, ()),
            skipped=self._skipped.get(topic_partition, ()),
        )

    def _apply_outcome(self, outcome: PartitionOutcome) -> None:
        metrics = self._metrics
        for counter, count in (
            (metrics.records, outcome.records),
            (metrics.actions, outcome.actions),
            (metrics.refused, outcome.refused),
            (metrics.forks, outcome.forks),
        ):
            counter.inc(count)
        self.rows += outcome.records
        self._update_partition(outcome.topic_partition, outcome.pointer, outcome.parked)

    def _update_partition(
        self, topic_partition: TopicPartition, pointer: int | None, parked: Sequence[QuarantinedRecord]
    ) -> None:
        known = {record.offset for record in self._quarantined.get(topic_partition, ())}
        for record in parked:
            if record.offset not in known:
                _log.error(
                    "%s offset %d, event journal %s: quarantined: %s",
                    topic_partition,
                    record.offset,
                    record.key_id,
                    record.reason,
                )
        before = self._pointers.get(topic_partition)
        self._pointers[topic_partition] = pointer
        self._quarantined[topic_partition] = tuple(parked)
        if pointer is not None and pointer != before:
            self._notify(topic_partition, pointer)

    # --- when a query has failed --------------------------------------------------------------------------------------

    def check_again(self) -> None:
        """Check the log after a query has failed, and raise the cause if it is there."""
        self._check(self._topics.poll())


def _has_one_writer(store: StoreAddress) -> bool:
    """Return whether the store takes one write at a time, so that concurrent tasks would time out on its lock."""
    return store.url.startswith("sqlite:")


def _of_tasks(batch: "DataFrame", assignment: BatchAssignment) -> list[PartitionOutcome]:
    if _has_one_writer(assignment.store):
        batch = batch.coalesce(1)
    try:
        with limited_arrow_batches(batch.sparkSession):  # Before Spark 4.2, a micro-batch has the whole backlog.
            rows = batch.select(*COLUMNS).mapInArrow(partial(replicate_rows, assignment=assignment), OUTCOMES).collect()
    except Exception as error:
        raise explain(error) from error
    return [decode_outcome(row["outcome"]) for row in rows]
