"""Checks that a database has the rows of everything that its group has committed, in all workers' partitions.

A batch compares only the positions of its own partitions. That misses a failover that has lost only another worker's
rows, and a member of the group that writes to another database, such as a staging copy. So this check runs at each
assignment, after each outage of the database, and at an interval.

It reads the group's offsets first, and the database's positions second. Each batch commits in the database first, so
the positions are then at or after the offsets, however the other workers' commits interleave with the two reads.
"""

import logging
from collections.abc import Mapping
from contextlib import suppress
from time import monotonic
from typing import TYPE_CHECKING, Final

from confluent_kafka import KafkaException

from exactlog.core.group.pass_format import GroupOffset
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions.row_gaps import RowGap, gaps_between, group_offsets, is_input
from exactlog.eos.processing.positions.starts import report_gap
from exactlog.eos.processing.processor_format import LetterTopic, Progress
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import DatabaseOutageError, RestartNeededError

if TYPE_CHECKING:
    from exactlog.eos.processing.sql.progress import SqlProgress

_logger = logging.getLogger("exactlog.eos")

INTERVAL_S: Final = 30.0


class DatabaseCheck:
    """The checks of one run. Its methods raise `DatabaseOutageError`, and the errors of `report_gap`."""

    def __init__(self, job: ProcessorJob, admin: TopicAdmin, sql: "SqlProgress") -> None:
        self._job = job
        self._options = job.options
        self._admin = admin
        self._sql = sql
        self._checked_outage_count = 0
        self._checked_at = monotonic()
        self._reported_topics: set[str] = set()

    def run(self, cluster_id: str) -> None:
        if self._is_needed():
            groups = group_offsets(self._job, self._admin, cluster_id)
            self._compare(groups, self._sql.read_all())

    def run_after_outage(self, cluster_id: str) -> None:
        if self._sql.outage_count > self._checked_outage_count:
            self.run(cluster_id)

    def run_if_due(self, cluster_id: str) -> None:
        """Repeat the check. It waits for no other worker's batch, and a slow broker does not rebalance the group."""
        if monotonic() < self._checked_at + INTERVAL_S or not self._is_needed():
            return
        try:
            groups = group_offsets(self._job, self._admin, cluster_id)
        except (KafkaException, RestartNeededError) as error:
            _logger.warning("Group %s postpones the check of %s: %s", self._options.group, self._sql.label, error)
            self._checked_at = monotonic()
            return
        self._compare(groups, self._read_after_idling())
        self.record_letter_topic()

    def record_letter_topic(self) -> None:
        """Store which topic gets the dead letters, so that a refill from a backup of today can tell if it is deleted.

        Call this only after a check. While rows are missing, their refill still needs the earlier value.
        """
        name = self._options.dead_letter_topic
        try:
            current = LetterTopic(name, None if name is None else self._admin.topic_id(name))
        except KafkaException as error:  # the next check tries again
            _logger.info("The processor cannot read the id of topic %s: %s", name, error.args[0].str())
            return
        self._sql.save_letter_topic(current)

    def _read_after_idling(self) -> dict[PartitionKey, Progress]:
        """Read the positions, and reconnect once, because a server or a proxy may close an idle connection."""
        if self._sql.outage_count == self._checked_outage_count:
            with suppress(DatabaseOutageError):  # a real outage also fails the second read
                return self._sql.read_all(takes_turn=False)
        return self._sql.read_all(takes_turn=False)

    def _is_needed(self) -> bool:
        return self._job.may_refill or not self._job.accepts_loss

    def _compare(self, groups: Mapping[PartitionKey, GroupOffset], stored: Mapping[PartitionKey, Progress]) -> None:
        for partition, gap in gaps_between(stored, groups).items():
            if is_input(self._job, partition[0]):
                report_gap(self._job, partition, gap, self._sql.label, has_positions=bool(stored))
            else:
                self._warn_of_other_topic(partition[0], gap)
        self._checked_outage_count = self._sql.outage_count
        self._checked_at = monotonic()

    def _warn_of_other_topic(self, topic: str, gap: RowGap) -> None:
        """Only warn, because this handler may not understand the topic, and another worker may still refill it."""
        if topic in self._reported_topics or (gap.start is None and not self._job.may_refill):
            return
        self._reported_topics.add(topic)
        _logger.warning(
            "Group %s has committed records of topic %s whose rows %s lacks. A refill leaves them out, because the "
            "topic is not in topics=. To write them, %sadd it and call run(refill=True), which also handles its newer "
            "records.",
            *(self._options.group, topic, self._sql.label),
            "restore the backup again, " if self._job.retry_topics else "",  # a refill passes the topic's retries
        )
