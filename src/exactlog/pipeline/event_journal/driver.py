"""The driver's side of event journal replication: tracks each partition's position and assigns work to tasks.

Before a query starts, the driver brings the store up to the checkpoint. The two can differ after a crash, after records
were quarantined, or with a new store. Each micro-batch then becomes an assignment for the tasks, and their outcomes are
the starting point of the next one.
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

from exactlog.client.adapters import connect
from exactlog.client.ports import ClientSettings
from exactlog.core.journal.rows import SEGMENT_SIZE_DEFAULT
from exactlog.core.model.clock import Clock
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.metrics import JournalMetrics
from exactlog.journal.replication.partition_replicator import PartitionLog, PartitionReplicator
from exactlog.journal.replication.quarantine import ParkedRecord, SkippedRecord
from exactlog.journal.replication.replication_metrics import ReplicationMetrics
from exactlog.journal.settings import JournalSettings
from exactlog.node.clock import SystemClock
from exactlog.pipeline.errors import explain, hints_kept
from exactlog.pipeline.event_journal.checkpoint import JournalCheckpoint
from exactlog.pipeline.event_journal.store_cache import OpenedStore
from exactlog.pipeline.event_journal.tasks import (
    COLUMNS,
    OUTCOMES,
    BatchOrder,
    PartitionOrder,
    PartitionOutcome,
    PartitionTask,
    decode_outcome,
    replicate_rows,
)
from exactlog.pipeline.event_journal.topics import DirectoryLog, JournalTopics, LookedAt, check_places
from exactlog.pipeline.read.read_options import ReadOptions
from exactlog.pipeline.read.source import Extent
from exactlog.pipeline.read.stream_offsets import OtherLogError

if TYPE_CHECKING:
    from pyspark.sql import DataFrame

_log = logging.getLogger(__name__)

Notify = Callable[[TopicPartition, int], None]
"""Called with a partition and the offset up to which the store is complete. A restart may repeat a call."""

BYTES_PER_BATCH_DEFAULT: Final = 64 * 1024 * 1024
"""The amount of the log in one micro-batch."""
LOOKS: Final = 4
LOOK_AGAIN_S: Final = 0.5
"""A data directory can briefly lag behind the broker from which the store was replicated, so it is polled again."""


def _tell_nobody(_place: TopicPartition, _offset: int) -> None:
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
    notify: Notify = _tell_nobody


class NotBegun(Exception):  # noqa: N818  control flow, not an error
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
        for record in skipped:
            self._skipped[record.place] = (*self._skipped.get(record.place, ()), record.offset)
        self._clock = settings.clock
        self._metrics = settings.metrics
        self._notify = settings.notify
        self._names: tuple[str, ...] = ()
        self._positions: dict[TopicPartition, int] = {}
        self._pointers: dict[TopicPartition, int | None] = {}
        self._parked: dict[TopicPartition, tuple[ParkedRecord, ...]] = {}
        self._extents: Mapping[TopicPartition, Extent] = {}

    # --- State --------------------------------------------------------------------------------------------------------

    @property
    def pointers(self) -> dict[TopicPartition, int]:
        """Return the last replicated offset of each partition."""
        return {place: pointer for place, pointer in sorted(self._pointers.items()) if pointer is not None}

    @property
    def parked(self) -> tuple[ParkedRecord, ...]:
        """Return the quarantined records."""
        return tuple(record for _, records in sorted(self._parked.items()) for record in records)

    def lag(self) -> int:
        """Poll the log and return the number of offsets left to replicate."""
        self._extents = self._topics.look().extents
        return self.lag_then()

    def lag_then(self) -> int:
        """Return the number of offsets left, as of the start of the last micro-batch."""
        return sum(max(0, extent.end_offset - self._position(place)) for place, extent in self._extents.items())

    def _position(self, place: TopicPartition) -> int:
        """Return the next offset to process."""
        pointer = self._pointers.get(place)
        return max(self._positions.get(place, 0), 0 if pointer is None else pointer + 1)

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
            place: position for place, position in self._checkpoint.committed().items() if place.topic in self._names
        }
        self._parked = {}
        self._pointers = self._opened.loop.wait(self._read_pointers())
        looked = self._look_until_there()
        for place in looked.extents:
            self._pointers.setdefault(place, None)
        behind = [place for place, position in self._positions.items() if self._is_behind(place, position)]
        if behind:
            self._opened.loop.wait(self._catch_up(sorted(behind)))

    async def _read_pointers(self) -> dict[TopicPartition, int | None]:
        found: dict[TopicPartition, int | None] = {}
        for name in self._names:
            for partition, pointer in (await self._opened.store.pointers(name)).items():
                found[TopicPartition(name, partition)] = pointer.offset
        return found

    def _look_until_there(self) -> LookedAt:
        looks_left = LOOKS if self._options.path is not None else 1
        while True:
            looks_left -= 1
            looked = self._topics.look()
            try:
                self._check(looked)
            except OtherLogError:
                if not looks_left:
                    raise
                time.sleep(LOOK_AGAIN_S)
            else:
                return looked

    def _check(self, looked: LookedAt) -> None:
        """Verify that the run can continue.

        A quarantined record holds the pointer back, but this run has already read past it. So retention may have
        deleted those offsets without harm.
        """
        self._checkpoint.check(looked.topics)
        seen_to = {place: self._positions[place] - 1 for place, parked in self._parked.items() if parked}
        pointers = {**self._pointers, **seen_to}
        check_places(looked.extents, positions=self._positions, pointers=pointers, names=self._names)

    def _is_behind(self, place: TopicPartition, position: int) -> bool:
        pointer = self._pointers.get(place)
        return (0 if pointer is None else pointer + 1) < position

    async def _catch_up(self, places: Sequence[TopicPartition]) -> None:
        """Replicate the gap between the store and the checkpoint. This finds the quarantined records again."""
        async with self._log_of_gaps() as log:
            for place in places:
                journal = self._opened.store.topic(place.topic).partition(place.partition)
                replicator = PartitionReplicator(place, journal, log, self._clock, self._metrics)
                for offset in self._skipped.get(place, ()):
                    replicator.parking.skip(offset)
                await replicator.catch_up(self._positions[place])
                self._take_place(place, replicator.pointer, replicator.parking.parked)

    @asynccontextmanager
    async def _log_of_gaps(self) -> AsyncIterator[PartitionLog]:
        if self._options.path is not None:
            with closing(DirectoryLog(self._options)) as directory:
                yield directory
            return
        url = f"kafka://{(self._options.bootstrap or '').removeprefix('kafka://')}"
        async with connect(url, ClientSettings(client_id="exactlog-spark")) as client:
            no_progress_ms = JournalSettings().no_progress_ms
            yield ActionLog(client, self._clock, no_progress_ms=no_progress_ms, metrics=JournalMetrics())

    # --- a micro-batch ------------------------------------------------------------------------------------------------

    def write(self, batch: "DataFrame", batch_id: int) -> None:
        """Replicate one micro-batch, as the `foreachBatch` function. Records already in the store are skipped.

        Raises:
            NotBegun: the job is stopping, and nothing was written.
            ExactlogError: an error of `begin` or of a task.
        """
        if self.is_held:
            raise NotBegun
        with hints_kept():
            looked = self._topics.look()
            self._extents = looked.extents
            self._check(looked)
            ends = self._checkpoint.ends_of(batch_id)
            partitions = {
                place: self._order(place, end)
                for place, end in ends.items()
                if place.topic in self._names and end > self._positions.get(place, 0)
            }
            self._checkpoint.note({place.topic: looked.topics[place.topic] for place in partitions})
            order = BatchOrder(store=self._address, now_ms=self._clock.now_ms(), partitions=partitions)
            outcomes = _of_tasks(batch, order)
            outcomes += self._without_rows(order, {outcome.place for outcome in outcomes})
            for outcome in outcomes:
                self._positions[outcome.place] = ends[outcome.place]
                self._take_in(outcome)
            self.batches += bool(outcomes)

    def _order(self, place: TopicPartition, end: int) -> PartitionOrder:
        return PartitionOrder(
            start=self._positions.get(place, 0),
            end=end,
            pointer=self._pointers.get(place),
            parked=self._parked.get(place, ()),
            skipped=self._skipped.get(place, ()),
        )

    def _without_rows(self, order: BatchOrder, seen: Collection[TopicPartition]) -> list[PartitionOutcome]:
        """Advance the pointers of partitions that had only markers and aborted records."""

        async def passed_over(place: TopicPartition) -> PartitionOutcome:
            task = PartitionTask(
                place, order.partitions[place], self._opened.store, now_ms=order.now_ms, is_retried=False
            )
            await task.begin()
            return await task.end()

        return [self._opened.loop.wait(passed_over(place)) for place in order.partitions if place not in seen]

    def _take_in(self, outcome: PartitionOutcome) -> None:
        metrics = self._metrics
        for counter, count in (
            (metrics.records, outcome.records),
            (metrics.actions, outcome.actions),
            (metrics.refused, outcome.refused),
            (metrics.forks, outcome.forks),
        ):
            counter.inc(count)
        self.rows += outcome.records
        self._take_place(outcome.place, outcome.pointer, outcome.parked)

    def _take_place(self, place: TopicPartition, pointer: int | None, parked: Sequence[ParkedRecord]) -> None:
        known = {record.offset for record in self._parked.get(place, ())}
        for record in parked:
            if record.offset not in known:
                _log.error(
                    "%s offset %d, event journal %s: quarantined: %s",
                    place,
                    record.offset,
                    record.key_id,
                    record.reason,
                )
        before = self._pointers.get(place)
        self._pointers[place] = pointer
        self._parked[place] = tuple(parked)
        if pointer is not None and pointer != before:
            self._notify(place, pointer)

    # --- when a query has failed --------------------------------------------------------------------------------------

    def check_again(self) -> None:
        """Check the log after a query has failed, and raise the cause if it is there."""
        self._check(self._topics.look())


def _of_tasks(batch: "DataFrame", order: BatchOrder) -> list[PartitionOutcome]:
    try:
        rows = batch.select(*COLUMNS).mapInArrow(partial(replicate_rows, order=order), OUTCOMES).collect()
    except Exception as error:
        raise explain(error) from error
    return [decode_outcome(row["outcome"]) for row in rows]
