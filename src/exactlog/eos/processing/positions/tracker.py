"""Keeps a processor's positions, and checks them against the log at each assignment and while it runs.

An offset alone does not identify a record. After a topic is recreated or a backup is restored, other records get the
same offsets, and librdkafka continues at its old number without an error. It would skip the new records below that
number. A position therefore also has the topic's id and the leader epoch, and is compared with the partition's history.

A restore also rolls the group's offsets back, so that they fit the restored log. Only the run's own memory shows that
it had come further. That is why the positions that were reached outlast both an assignment and the clients.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from confluent_kafka import KafkaException, TopicPartition

from exactlog.core.group.pass_format import GroupOffset, encode_metadata
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity, check_tombstones
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.batch import Handled
from exactlog.eos.processing.group.clients import POLL_S
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PartitionState, PendingRecord
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.database_check import DatabaseCheck
from exactlog.eos.processing.positions.histories import Histories, HistoryFetcher
from exactlog.eos.processing.positions.row_gaps import is_input
from exactlog.eos.processing.positions.stable_offsets import decode_offsets, stable_offsets
from exactlog.eos.processing.positions.starts import StartResolver
from exactlog.eos.processing.records import position_after
from exactlog.eos.runtime.admin import TIMEOUT_S, TopicAdmin
from exactlog.eos.runtime.interruptions import RestartNeededError

if TYPE_CHECKING:
    from exactlog.eos.processing.sql.progress import SqlProgress

# ruff: noqa: ANN401  the consumer

CHECK_INTERVAL_S: Final = 1.0
IDLE_CHECK_INTERVAL_S: Final = 5.0
_OFFSETS_WAIT_S: Final = 30.0
"""A longer wait for the group's offsets counts as a failed connection."""
_SAVE_DELAY_S: Final = 1.0
_CHECK_TIME_SHARE_MAX: Final = 0.1


class StartPoint(NamedTuple):
    """Where an assigned partition starts. `unsent` is stored output, and `unsaved` a start that the group lacks."""

    position: ReadPosition
    history: PartitionHistory
    unsent: list[Handled]
    unsaved: ReadPosition | None


class PositionTracker:
    """The positions of one run. `is_broker_reachable` says whether any partition responded to the last check."""

    def __init__(
        self, job: ProcessorJob, admin: TopicAdmin, histories: HistoryFetcher, sql: "SqlProgress | None"
    ) -> None:
        self._job = job
        self._options = job.options
        self._source = histories
        self._admin = admin
        self._sql = sql
        self._database_check = None if sql is None else DatabaseCheck(job, admin, sql)
        self._cluster_id = ""
        self._reached: dict[PartitionKey, ReadPosition] = {}  # also of revoked partitions
        self._committed: dict[PartitionKey, int | None] = {}  # the group's offsets, as this worker has left them
        self._begun_check: Callable[[], Histories] | None = None
        self._save_at = 0.0
        self._checked_at = monotonic()
        self._check_duration_s = 0.0
        self.is_broker_reachable = True

    def identify_cluster(self, consumer: Any) -> str:
        """Read the cluster's id, before the consumer subscribes.

        Inside a rebalance callback, `list_topics` clears confluent-kafka's state of the surrounding poll. The next
        callback of that poll then aborts the process.
        """
        topic = next((each for each in self._job.topics if not each.startswith("^")), None)
        self._cluster_id = consumer.list_topics(topic, 2 * TIMEOUT_S).cluster_id or ""
        return self._cluster_id

    def start(self, consumer: Any, partitions: Collection[PartitionKey]) -> dict[PartitionKey, StartPoint]:
        """Return where to start, except for unavailable partitions. Raises `DatabaseOutageError`."""
        groups = self._group_offsets(consumer, partitions)
        if groups is None:
            return {}
        stored = {}
        if self._sql is not None and self._database_check is not None:
            self._database_check.run(self._cluster_id)  # first, because a table from `load` would obstruct a restore
            stored = self._sql.load(partitions)
            # The offsets and the rows are compared below, so they must describe the same moment.
            if groups != self._group_offsets(consumer, partitions):
                raise RestartNeededError("another worker has committed offsets of its partitions")
        histories = self._fetch(partitions, wait="start")
        starts = {each: StartResolver(self._job, each, history) for each, history in histories.items()}
        for partition in starts.keys() & self._reached.keys():
            starts[partition].check_same_log(self._reached[partition])
        if self._sql is None:
            offsets = {each: start.without_database(groups.get(each)) for each, start in starts.items()}
        else:
            progress = {
                each: start.with_database(self._sql.label, groups.get(each), stored.get(each))
                for each, start in starts.items()
            }
            self._sql.warn_if_renamed({topic for topic, _ in starts.keys() - groups.keys() - stored.keys()})
            self._sql.save(progress)
            offsets = {each: GroupOffset(row.position, True, row.current_pass) for each, row in progress.items()}  # noqa: FBT003
        self._job.passes.current |= offsets
        positions = {each: offset.position for each, offset in offsets.items()}
        if self._database_check is not None:
            self._database_check.record_letter_topic()
        points = {}
        for partition, position in positions.items():
            self._reached[partition] = position
            self._committed[partition] = _offset_in(groups, partition)
            unsent = [] if self._sql is None else self._sql.unsent(partition)
            # The start lies after the stored output. If it committed first, a crash would lose that output.
            needs_save = not unsent and groups.get(partition) != offsets[partition]
            points[partition] = StartPoint(position, histories[partition], unsent, position if needs_save else None)
        self._checked_at = monotonic()
        # The starts need no transaction of their own if a batch follows.
        has_backlog = any(position.offset < histories[each].end_offset for each, position in positions.items())
        self._save_at = monotonic() + _SAVE_DELAY_S if has_backlog else 0.0
        return points

    def check_group_offsets(self, consumer: Any, assignment: Assignment) -> None:
        """Raise `RestartNeededError` if a started partition has had another owner since."""
        started = [each.key for each in assignment if each.history is not None]
        groups = self._group_offsets(consumer, started) if started else {}
        if groups is None or any(_offset_in(groups, each) != self._committed[each] for each in started):
            raise RestartNeededError("another worker has committed offsets of its partitions")

    def check_database_after_outage(self) -> None:
        """Notice a failover that has lost only the rows of other workers. Raises `DatabaseOutageError`."""
        if self._database_check is not None:
            self._database_check.run_after_outage(self._cluster_id)

    def check_database_if_due(self) -> None:
        """Notice a member of the group that writes to another database. Raises `DatabaseOutageError`."""
        if self._database_check is not None and self.is_broker_reachable:
            self._database_check.run_if_due(self._cluster_id)

    def _group_offsets(
        self, consumer: Any, partitions: Collection[PartitionKey]
    ) -> dict[PartitionKey, GroupOffset] | None:
        """Return the offsets once the previous owners' transactions have ended, or None after a stop."""
        began = monotonic()
        while (offsets := stable_offsets(consumer, partitions)) is None:
            if self._job.is_stopping:
                return None
            self._job.waits.begin("offsets", "the group's offsets", is_logged=False)
            if monotonic() >= began + _OFFSETS_WAIT_S:  # inside its own callback, the consumer reports no error
                self._job.certificates.note_failure()
                self._job.certificates.check()
            sleep(POLL_S)
        self._job.waits.end("offsets")
        for each in offsets:
            if each.error is not None:  # the partition must not pass for one without an offset
                raise KafkaException(each.error)
        return decode_offsets(offsets, cluster_id=self._cluster_id)

    def load_pass(self, consumer: Any, partition: PartitionKey) -> bool:
        """Learn the pass over another worker's partition. Return False if its owner has yet to commit that.

        The offset must be stable, because a copy can be visible before the offset that has committed with it.
        """
        found = decode_offsets(stable_offsets(consumer, [partition]) or (), cluster_id=self._cluster_id).get(partition)
        if found is not None and found.current_pass is not None:
            self._job.passes.current[partition] = found
            return True
        self._job.passes.current.pop(partition, None)
        return not is_input(self._job, partition[0]) or partition not in self._admin.high_watermarks(partition[:1])

    def discard(self, partitions: Iterable[PartitionState]) -> None:
        """Stop writing the database's positions of these partitions."""
        if self._sql is not None:
            for partition in partitions:
                self._sql.discard(partition.key)

    def is_check_due(self, assignment: Assignment, *, is_idle: bool) -> bool:
        age_s = monotonic() - self._checked_at
        rest_s = self._check_duration_s / _CHECK_TIME_SHARE_MAX  # a check is slow while one partition is offline
        if not is_idle:
            return age_s >= max(CHECK_INTERVAL_S, rest_s)
        has_new_end = any(
            each.stop_offset > max(self._reached[each.key].offset, each.history.end_offset)
            for each in assignment
            if each.stop_offset is not None and each.history is not None
        )
        return age_s >= (self._check_duration_s if has_new_end else max(IDLE_CHECK_INTERVAL_S, rest_s))

    def check_all(self, assignment: Assignment) -> None:
        """Check the assigned partitions, and report an outage or a missing topic even if none is assigned."""
        if self._admin.retention_check.is_due and self._options.dead_letter_topic is not None:
            self._admin.check_dead_letter_retention(self._options.dead_letter_topic)
        began = monotonic()
        started = [each.key for each in assignment if each.history is not None]
        assigned = {topic for topic, _ in started}
        others = [(topic, 0) for topic in self._job.topics if topic not in assigned and not topic.startswith("^")]
        is_reachable = self.check(assignment, [*started, *others] or list(self._reached)[-1:], wait="check")
        self.is_broker_reachable = is_reachable
        self._checked_at = monotonic()
        self._check_duration_s = self._checked_at - began if is_reachable else 0.0  # a restore may end an outage

    def begin_check(self, assignment: Assignment, partitions: Collection[PartitionKey]) -> None:
        """Start a `check` that `finish_check` must end before the next commit or poll. Rows would commit earlier."""
        if self._sql is not None or not partitions:
            self.check(assignment, partitions)
        else:
            self._begun_check = self._source.begin(partitions)

    def finish_check(self, assignment: Assignment) -> None:
        begun, self._begun_check = self._begun_check, None
        if begun is not None:
            self._compare(assignment, self._available(begun(), wait=""))

    def abandon_check(self) -> None:
        """Drop a check whose loop has ended. The next assignment makes its own."""
        self._begun_check = None

    def check(self, assignment: Assignment, partitions: Collection[PartitionKey], *, wait: str = "") -> bool:
        """Check that no log was recreated, restored or has lost a tombstone. Return whether any was available.

        The consumer itself reports deleted records.
        """
        return self._compare(assignment, self._fetch(partitions, wait=wait))

    def _compare(self, assignment: Assignment, histories: Mapping[PartitionKey, PartitionHistory]) -> bool:
        for key, history in histories.items():
            partition = assignment.partitions.get(key)
            if partition is None or partition.history is None:
                continue
            if not StartResolver(self._job, key, history).check_same_log(self._reached[key]):
                del self._reached[key]
                raise RestartNeededError("the log has changed")
            if self._options.needs_tombstones and check_tombstones(self._reached[key], history):
                raise RestartNeededError("compaction has removed tombstones")  # the next assignment reports the loss
            if partition.waiting and check_continuity(
                position_after(partition.waiting[-1], self._reached[key]), history
            ):
                raise RestartNeededError("a restore of the log has removed records that were waiting")
            partition.history = history
        return bool(histories)

    def _fetch(self, partitions: Collection[PartitionKey], *, wait: str) -> dict[PartitionKey, PartitionHistory]:
        return self._available(self._source.fetch(partitions) if partitions else {}, wait=wait)

    def _available(self, results: Histories, *, wait: str) -> dict[PartitionKey, PartitionHistory]:
        """Return the available histories. With a `wait`, the status reports an unavailable one under that key."""
        failures = [
            f"{topic}-{index}: {result}" for (topic, index), result in results.items() if isinstance(result, str)
        ]
        if wait and failures:
            self._job.waits.begin(wait, f"partition {failures[0]}")
        elif results:
            self._job.waits.end(wait)
        return {each: result for each, result in results.items() if not isinstance(result, str)}

    def reach_ends(self, partitions: Collection[PartitionState]) -> None:
        """Move past the markers and aborted records before each partition's `stop_offset`, so that they are no lag.

        The partitions must have no pending record. A position needs the leader epoch of its offset, so an end that is
        newer than the partition's history waits for the next check.
        """
        moved = {
            each: each.history.advance(self._reached[each.key], each.stop_offset)
            for each in partitions
            if each.stop_offset is not None and each.history is not None
            if self._reached[each.key].offset < each.stop_offset <= each.history.end_offset
        }
        if moved and self._sql is not None:
            self._sql.move({each.key: position for each, position in moved.items()})
        for partition, position in moved.items():
            self._reached[partition.key] = partition.unsaved = position
            self._save_at = 0.0

    def is_save_due(self, assignment: Assignment) -> bool:
        """Return whether an unsaved position needs a transaction of its own."""
        is_due = monotonic() >= self._save_at or self._job.is_stopping
        return is_due and any(each.unsaved is not None for each in assignment)

    def after(self, assignment: Assignment, batch: Sequence[PendingRecord]) -> dict[PartitionKey, ReadPosition]:
        """Return the positions to commit with a batch."""
        unsaved = {each.key: each.unsaved for each in assignment if each.unsaved is not None}
        last = {each.partition: each.record for each in batch}
        return unsaved | {each.key: position_after(record, self._reached[each.key]) for each, record in last.items()}

    def as_offsets(self, positions: Mapping[PartitionKey, ReadPosition]) -> list[TopicPartition]:
        return [
            TopicPartition(*each, at.offset, encode_metadata(self._as_offset(each, at), cluster_id=self._cluster_id))
            for each, at in positions.items()
        ]

    def note_committed(self, assignment: Assignment, positions: Mapping[PartitionKey, ReadPosition]) -> None:
        self._reached |= positions
        for key, position in positions.items():
            self._committed[key] = position.offset
            assignment.partitions[key].unsaved = None
        if self._sql is not None:
            self._sql.note_committed(positions)

    def _as_offset(self, partition: PartitionKey, position: ReadPosition) -> GroupOffset:
        return self._job.passes.current[partition]._replace(position=position)


def _offset_in(groups: Mapping[PartitionKey, GroupOffset], partition: PartitionKey) -> int | None:
    return groups[partition].position.offset if partition in groups else None
