"""Keeps a processor's positions, and checks them against the log at each assignment and while it runs."""

import logging
from collections.abc import Collection, Mapping, Sequence
from time import monotonic, sleep
from typing import TYPE_CHECKING, Any, Final

from confluent_kafka import KafkaException, TopicPartition

from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_tombstones
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.admin import TIMEOUT_S, Admin
from exactlog.eos.processing.batch import Handled, last_records, position_after
from exactlog.eos.processing.clients import POLL_S, restart
from exactlog.eos.processing.gaps import gaps_between, group_offsets
from exactlog.eos.processing.histories import Histories
from exactlog.eos.processing.processor_format import GroupOffset, decode_metadata, encode_metadata
from exactlog.eos.processing.settings import Job
from exactlog.eos.processing.stable_offsets import stable_offsets
from exactlog.eos.processing.starts import Start, report_gap

if TYPE_CHECKING:
    from exactlog.eos.processing.sql_progress import SqlProgress

# ruff: noqa: ANN401  the consumer

_logger = logging.getLogger("exactlog.eos")

CHECK_INTERVAL_S: Final = 1.0
IDLE_CHECK_INTERVAL_S: Final = 5.0
_SAVE_DELAY_S: Final = 1.0
_CHECK_TIME_SHARE_MAX: Final = 0.1


class Positions:
    """The positions of one run. They outlast its clients, because a restore rolls the group's offsets back too.

    Attributes:
        unsaved: positions that the next transaction commits without a record: a start, or an end after markers.
    """

    def __init__(self, job: Job, admin: Admin, histories: Histories, sql: "SqlProgress | None") -> None:
        self.unsaved: dict[PartitionKey, ReadPosition] = {}
        self._job = job
        self._source = histories
        self._admin = admin
        self._sql = sql
        self._checked_outage_count = 0
        self._cluster_id = ""
        self._reached: dict[PartitionKey, ReadPosition] = {}  # also of revoked partitions
        self._histories: dict[PartitionKey, PartitionHistory] = {}  # of the partitions that are being read
        self._reported_tombstones: dict[PartitionKey, int] = {}
        self._save_at = 0.0
        self._checked_at = monotonic()
        self._check_duration_s = 0.0

    def identify_cluster(self, consumer: Any) -> str:
        """Read the cluster's id, before the consumer subscribes.

        Inside a rebalance callback, `list_topics` clears confluent-kafka's state of the surrounding poll. The next
        callback of that poll then aborts the process.
        """
        topic = next((each for each in self._job.topics if not each.startswith("^")), None)
        self._cluster_id = consumer.list_topics(topic, 2 * TIMEOUT_S).cluster_id or ""
        return self._cluster_id

    def start(self, consumer: Any, partitions: Collection[PartitionKey]) -> dict[PartitionKey, int]:
        """Return the offsets at which to start, except for unavailable partitions. Raises `DatabaseOutageError`."""
        groups = self._group_offsets(consumer, partitions)
        if groups is None:
            return {}
        stored = {}
        if self._sql is not None:
            self._check_database(self._sql)  # first, because the table that `load` creates would obstruct a restore
            stored = self._sql.load(partitions)
            if groups != self._group_offsets(consumer, partitions):
                raise restart("another worker has committed offsets of its partitions")
        histories = self._fetch(partitions, wait="start")
        starts = {each: Start(self._job, each, history) for each, history in histories.items()}
        for partition in starts.keys() & self._reached.keys():
            starts[partition].check_same_log(self._reached[partition])
        if self._sql is None:
            positions = {each: start.without_database(groups.get(each)) for each, start in starts.items()}
        else:
            progress = {
                each: start.with_database(self._sql.label, groups.get(each), stored.get(each))
                for each, start in starts.items()
            }
            self._sql.warn_if_renamed({topic for topic, _ in starts.keys() - groups.keys() - stored.keys()})
            self._sql.save(progress)
            positions = {each: progress[each].position for each in starts}
        for partition, position in positions.items():
            self._reached[partition] = position
            self._note_history(partition, histories[partition])
            if groups.get(partition) != self._as_offset(position):
                self.unsaved[partition] = position
        self._checked_at = monotonic()
        # The starts need no transaction of their own if a batch follows.
        has_backlog = any(position.offset < histories[each].end_offset for each, position in positions.items())
        self._save_at = monotonic() + _SAVE_DELAY_S if has_backlog else 0.0
        return {each: position.offset for each, position in positions.items()}

    def check_database_after_outage(self) -> None:
        """Notice a failover that has lost only the rows of other workers. Raises `DatabaseOutageError`."""
        if self._sql is not None and self._sql.outage_count > self._checked_outage_count:
            self._check_database(self._sql)

    def _check_database(self, sql: "SqlProgress") -> None:
        """Check the other workers' partitions too, because a handler can read their rows."""
        if self._job.may_refill or not self._job.accepts_loss:
            groups = group_offsets(self._job, self._admin, self._cluster_id)
            stored = sql.read_all()
            for partition, gap in gaps_between(stored, groups).items():
                report_gap(self._job, partition, gap, sql.label, has_positions=bool(stored))
        self._checked_outage_count = sql.outage_count

    def _group_offsets(
        self, consumer: Any, partitions: Collection[PartitionKey]
    ) -> dict[PartitionKey, GroupOffset] | None:
        """Return the offsets once the previous owners' transactions have ended, or None after a stop."""
        while (offsets := stable_offsets(consumer, partitions)) is None:
            if self._job.is_stopping:
                return None
            self._job.waits.begin("offsets", "the group's offsets", is_logged=False)
            sleep(POLL_S)
        self._job.waits.end("offsets")
        for each in offsets:
            if each.error is not None:  # the partition must not pass for one without an offset
                raise KafkaException(each.error)
        return {
            (each.topic, each.partition): decode_metadata(each.offset, each.metadata, cluster_id=self._cluster_id)
            for each in offsets
            if each.offset >= 0
        }

    def discard(self, partitions: Collection[PartitionKey] | None = None) -> None:
        """Stop reading some partitions, or all."""
        for partition in list(self._histories) if partitions is None else partitions:
            self._histories.pop(partition, None)
            self.unsaved.pop(partition, None)
            if self._sql is not None:
                self._sql.discard(partition)

    def is_check_due(self, *, is_idle: bool, ends: Mapping[PartitionKey, int]) -> bool:
        age_s = monotonic() - self._checked_at
        rest_s = self._check_duration_s / _CHECK_TIME_SHARE_MAX  # a check is slow while one partition is offline
        if not is_idle:
            return age_s >= max(CHECK_INTERVAL_S, rest_s)
        has_new_end = any(
            end > max(self._reached[each].offset, self._histories[each].end_offset)
            for each, end in ends.items()
            if each in self._histories
        )
        return age_s >= (self._check_duration_s if has_new_end else max(IDLE_CHECK_INTERVAL_S, rest_s))

    def check_all(self) -> None:
        """Check the assigned partitions, and report an outage or a missing topic even if none is assigned."""
        began = monotonic()
        assigned = {topic for topic, _ in self._histories}
        others = [(topic, 0) for topic in self._job.topics if topic not in assigned and not topic.startswith("^")]
        is_reachable = self.check([*self._histories, *others] or list(self._reached)[-1:], wait="check")
        self._checked_at = monotonic()
        self._check_duration_s = self._checked_at - began if is_reachable else 0.0  # a restore may end an outage

    def check(self, partitions: Collection[PartitionKey], *, wait: str = "") -> bool:
        """Check that no log was recreated or restored, and return whether any was available.

        The consumer itself reports deleted records.
        """
        histories = self._fetch(partitions, wait=wait)
        for partition in histories.keys() & self._histories.keys():
            history = histories[partition]
            if not Start(self._job, partition, history).check_same_log(self._reached[partition]):
                del self._reached[partition]
                raise restart("the log has changed")
            self._note_history(partition, history)
        return bool(histories)

    def _fetch(self, partitions: Collection[PartitionKey], *, wait: str) -> dict[PartitionKey, PartitionHistory]:
        """Return the available histories. With a `wait`, the status reports an unavailable one under that key."""
        results = self._source.fetch(partitions) if partitions else {}
        failures = [
            f"{topic}-{index}: {result}" for (topic, index), result in results.items() if isinstance(result, str)
        ]
        if wait and failures:
            self._job.waits.begin(wait, f"partition {failures[0]}")
        elif results:
            self._job.waits.end(wait)
        return {each: result for each, result in results.items() if not isinstance(result, str)}

    def _note_history(self, partition: PartitionKey, history: PartitionHistory) -> None:
        self._histories[partition] = history
        change = check_tombstones(self._reached[partition], history)
        if change is not None and self._reported_tombstones.get(partition) != history.removed_tombstones_end:
            self._reported_tombstones[partition] = history.removed_tombstones_end
            _logger.warning("Group %s continues in %s-%d, but %s.", self._job.group, *partition, change.reason)

    def reach_ends(self, ends: Mapping[PartitionKey, int]) -> list[PartitionKey]:
        """Move past markers and aborted records, so that the lag becomes zero. Return the partitions at their end.

        All records before these ends must be committed. An end has to wait for a history that has its epoch.
        """
        moved = {
            each: self._histories[each].advance(self._reached[each], end)
            for each, end in ends.items()
            if self._reached[each].offset < end <= self._histories[each].end_offset
        }
        if moved:
            if self._sql is not None:
                self._sql.move(moved)
            self._reached |= moved
            self.unsaved |= moved
            self._save_at = 0.0
        return [each for each, end in ends.items() if end <= self._reached[each].offset]

    def is_save_due(self) -> bool:
        return monotonic() >= self._save_at

    def after(self, batch: Sequence[Handled]) -> dict[PartitionKey, ReadPosition]:
        """Return the positions to commit with a batch."""
        records = last_records(batch)
        return self.unsaved | {each: position_after(record, self._reached[each]) for each, record in records.items()}

    def as_offsets(self, positions: Mapping[PartitionKey, ReadPosition]) -> list[TopicPartition]:
        return [
            TopicPartition(*each, at.offset, encode_metadata(self._as_offset(at), cluster_id=self._cluster_id))
            for each, at in positions.items()
        ]

    def note_committed(self, positions: Mapping[PartitionKey, ReadPosition]) -> None:
        self._reached |= positions
        self.unsaved.clear()
        if self._sql is not None:
            self._sql.note_committed(positions)

    def _as_offset(self, position: ReadPosition) -> GroupOffset:
        return GroupOffset(position, has_database=self._sql is not None)
