"""Writes the rows that a restored database lacks, before the worker joins its group.

A batch commits in the database before it commits in the log, so the database's position is normally at or after the
group's offset. A restore moves the position back. The records between the two form a *gap*: the log has their output,
but the database has lost their rows. A refill calls the handler for them again, and discards the output.

The invariant is the usual one: the database has the rows of exactly the records before its position. Each batch moves
the position together with its rows, so a refill needs no state of its own. After a kill, the next run finds a smaller
gap. If several workers refill at the same time, the comparison of positions in `sql/progress.py` lets one continue.

The result is right only if the refill handles the same records as the first run. Five things would break that:

- A record became a dead letter or a retry, and left no rows. If it succeeded now, its copy would write them again.
- Retention or compaction has removed records, or the topic was recreated. The consumer may silently read whatever is
  there now, so the log is checked at the start, and again between each poll and its batch.
- The group's topics have changed since the backup. The log has no history of those, so the refill can only warn.
- The backup is from an earlier pass, whose copies the group now skips. The database may still need them, or may
  already have the rows of the new pass's copies.
- The refill passes the group's offset. The output of such a record was never sent, and would now be discarded.
"""

import logging
from collections.abc import Callable, Collection, Mapping
from contextlib import closing
from functools import partial
from time import monotonic
from typing import TYPE_CHECKING, Final

from confluent_kafka import KafkaException

from exactlog.core.group.pass_format import FIRST_FORMAT_PASS, GroupOffset
from exactlog.core.log.positions import PartitionHistory, ReadPosition, check_continuity
from exactlog.core.model.errors import DataLossError, LogChangedError
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.positions import database_check
from exactlog.eos.processing.positions.histories import HistoryFetcher
from exactlog.eos.processing.positions.row_gaps import RowGap, gaps_between, group_offsets, is_input
from exactlog.eos.processing.positions.starts import report_loss
from exactlog.eos.processing.processor_format import Progress
from exactlog.eos.processing.refill.batches import ACCEPT_LOSS, RefillDispatcher
from exactlog.eos.processing.refill.held_input import held_spans
from exactlog.eos.processing.refill.letters import DeadLetterIndex
from exactlog.eos.processing.refill.reader import RangeReader
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import DatabaseOutageError, PositionsChangedError, RestartNeededError

if TYPE_CHECKING:
    from exactlog.eos.processing.sql.calls import SqlHandlerCaller


_logger = logging.getLogger("exactlog.eos")

_PAUSE_S: Final = 1.0


class DatabaseRefill:
    """Plans a refill, and checks that the log has what it needs. `RestartNeededError` has it run again."""

    def __init__(
        self, job: ProcessorJob, sql: "SqlHandlerCaller", admin: TopicAdmin, histories: HistoryFetcher
    ) -> None:
        self._job = job
        self._sql = sql
        self._progress = sql.progress
        self._admin = admin
        self._histories = histories
        self._has_named_other_database = False

    def run(self, cluster_id: str) -> None:
        """Return when no partition of the topics has a gap, or after a stop."""
        job = self._job
        job.discards_output = True
        try:
            while not job.is_stopping:
                try:
                    if not self._fill_gaps(cluster_id):
                        return
                except DatabaseOutageError as outage:
                    job.waits.begin("refill", str(outage))
                    job.pause(_PAUSE_S)
        finally:
            job.discards_output = False
            job.waits.end("refill")

    def _fill_gaps(self, cluster_id: str) -> bool:
        """Make one attempt, and return whether there was a gap."""
        job, label = self._job, self._progress.label
        groups = group_offsets(job, self._admin, cluster_id)
        if not (known := self._progress.read_all()):
            raise LogChangedError(
                f"group {job.options.group} cannot refill {label}, because it has no position of the group",
                hint="Check that it is the right database, and restore a backup with its table exactlog_projections. "
                "A new group starts without refill=True.",
            )
        stored = self._progress.load([each for each in groups if is_input(job, each[0])])
        gaps = {each: gap for each, gap in gaps_between(stored, groups).items() if is_input(job, each[0])}
        if not gaps:
            return False
        job.passes.current = dict(groups)
        self._warn_of_changed_topics(gaps, {topic for topic, _ in known}, {topic for topic, _ in groups})
        self._show_in_status(None)
        check = partial(self._warn_of_other_database, cluster_id, groups)
        try:
            self._fill(gaps, stored, check)
        except PositionsChangedError:
            self._wait_for_other_worker(gaps)
        check()
        return True

    def _warn_of_other_database(self, cluster_id: str, earlier: Mapping[PartitionKey, GroupOffset]) -> None:
        """Warn if a gap ends after the group's earlier offset. A member on this database commits its rows first.

        Without this, a worker would follow a busy second environment in silence, because it never gets to join.
        """
        if self._has_named_other_database:
            return
        groups = group_offsets(self._job, self._admin, cluster_id)
        for partition, gap in gaps_between(self._progress.read_all(takes_turn=False), groups).items():
            if partition not in earlier or gap.end.offset > earlier[partition].position.offset:
                self._has_named_other_database = True
                _logger.warning(
                    "Group %s has committed more records of %s-%d during the refill, and %s did not get their rows. "
                    "Unless that database has just gone back, a member of the group writes to another database, as a "
                    "second environment does. Stop the workers of the copy, and give each environment its own group.",
                    *(self._job.options.group, *partition, self._progress.label),
                )
                return

    def _warn_of_changed_topics(
        self, gaps: Mapping[PartitionKey, RowGap], in_database: set[str], in_group: set[str]
    ) -> None:
        group, label = self._job.options.group, self._progress.label
        retry_topics = set(self._job.retry_topics)  # the group has read these from their start
        for topic in sorted({topic for (topic, _), gap in gaps.items() if gap.end.offset} - in_database - retry_topics):
            _logger.warning(
                "Group %s refills topic %s from offset 0, because %s has no position in it. If the group joined that "
                "topic at a later offset, the refill also writes rows for the earlier records. In that case, restore a "
                "backup from after it joined, and refill again.",
                *(group, topic, label),
            )
        for topic in sorted(in_database - in_group):
            _logger.warning(
                "Group %s no longer has offsets in topic %s, so the refill cannot know whether %s lacks rows of that "
                "topic. It lacks none if the group has handled no record of it since the backup.",
                *(group, topic, label),
            )

    def _show_in_status(self, retry: str | None) -> None:
        """Include a record's retry, because the status shows only the oldest wait, and that is the refill itself."""
        refill = f"the refill of {self._progress.label}"
        self._job.waits.begin("refill", refill if retry is None else f"{refill}, and {retry}", is_logged=False)

    def _wait_for_other_worker(self, gaps: Mapping[PartitionKey, RowGap]) -> None:
        self._job.waits.begin("refill", f"another worker's refill of {self._progress.label}", is_logged=False)
        earlier = None
        while not self._job.is_stopping:
            stored = self._progress.load(gaps)
            offsets = {each: min(row.position.offset, gaps[each].end.offset) for each, row in stored.items()}
            if offsets == earlier:  # it has finished, or has died
                return
            earlier = offsets
            self._job.pause(_PAUSE_S)

    def _fill(
        self, gaps: Mapping[PartitionKey, RowGap], stored: Mapping[PartitionKey, Progress], check: Callable[[], None]
    ) -> None:
        job = self._job
        checked_at = monotonic()
        histories = self._fetch(gaps)
        starts = {each: self._start_of(each, gap, histories[each]) for each, gap in gaps.items()}
        ranges = {each: range(starts[each].offset, gap.end.offset) for each, gap in gaps.items()}
        letters = self._read_letters(ranges, stored)
        self._check_pass(letters)
        letters.add_held(held_spans(job, self._admin, ranges))
        # A backup can hold output that was unsent at its time. The group has committed that since, so it is dropped.
        # `sent` keeps its value. If another worker is already refilling, this save then leaves its rows as they are.
        # Otherwise that worker would find its positions changed, and the two would keep interrupting each other.
        sent = {each: min(stored[each].sent, start.offset) if each in stored else 0 for each, start in starts.items()}
        self._progress.save({each: self._row(each, start, sent[each]) for each, start in starts.items()})
        _logger.info(
            "Group %s refills %s with %d offsets.",
            job.options.group,
            self._progress.label,
            sum(map(len, ranges.values())),
        )
        with closing(RangeReader(job, ranges, letters.time_ms)) as reader:
            batches = RefillDispatcher(job, self._sql, reader, letters)
            while reader.unfinished and not job.is_stopping:
                # A check of every partition would take longer than the batch. A change can also leave nothing to read.
                suspects = reader.poll() or reader.unfinished
                self._check_unchanged({each: gaps[each] for each in suspects if ranges[each]}, histories)
                batches.handle_ready()
                self._show_in_status(batches.pending_retry())
                if monotonic() >= checked_at + database_check.INTERVAL_S:
                    check()
                    checked_at = monotonic()
                # A gap can end with markers or aborted records, and no batch moves the position past those.
                if ends := {each: gaps[each].end for each in reader.take_finished()}:
                    self._progress.save({each: self._row(each, end, end.offset) for each, end in ends.items()})
            if not reader.unfinished:
                _logger.info("Group %s has refilled %s.", job.options.group, self._progress.label)

    def _row(self, partition: PartitionKey, position: ReadPosition, sent: int) -> Progress:
        """Return progress in the group's own pass, because a refill makes no copies."""
        return Progress(position, sent, [], "", self._job.passes.current[partition].current_pass or FIRST_FORMAT_PASS)

    def _check_pass(self, letters: DeadLetterIndex) -> None:
        if (partition := letters.mixed_partition) is not None:
            report_loss(
                self._job,
                partition,
                "the backup is from before a rewind or a rebuild, and its records have retries, letters or timeouts",
                f"Restore a newer backup, or rebuild again. To risk missing or doubled rows for those, {ACCEPT_LOSS}.",
            )

    def _start_of(self, partition: PartitionKey, gap: RowGap, history: PartitionHistory) -> ReadPosition:
        """Return the position from which to refill. An accepted loss moves it, at most to the end of the gap."""
        start = gap.start or self._first_position(partition, history)
        hint = f"Restore a newer backup. To continue without the rows of those records, {ACCEPT_LOSS}."
        if change := check_continuity(start, history) or check_continuity(gap.end, history):
            report_loss(self._job, partition, f"a refill cannot read the missing records: {change.reason}", hint)
            return gap.end
        lost_end = min(self._intact_from(partition, history), gap.end.offset)
        if start.offset < lost_end:
            reason = f"a refill needs offsets {start.offset} to {lost_end - 1}, which were deleted or may be compacted"
            report_loss(self._job, partition, reason, hint, DataLossError)
        if max(start.offset, history.start_offset) >= gap.end.offset:
            return gap.end
        return start if start.offset >= history.start_offset else history.advance(start, history.start_offset)

    def _first_position(self, partition: PartitionKey, history: PartitionHistory) -> ReadPosition:
        """Return where the group's records begin. Earlier retries and letters are from before it started again."""
        first = self._progress.first_positions.get(partition)
        return history.begin(0) if first is None or check_continuity(first, history) else first

    def _needed_from(self, partition: PartitionKey, history: PartitionHistory, stored: Progress | None) -> int:
        """Return the first offset of a retry or a letter whose deletion could mislead the refill.

        The database has passed a copy only after its original, so a copy before its position decides nothing.
        """
        if stored is None or partition[0] not in self._job.retry_topics or check_continuity(stored.position, history):
            return self._first_position(partition, history).offset
        return stored.position.offset

    def _intact_from(self, partition: PartitionKey, history: PartitionHistory) -> int:
        """Return the offset from which no record was deleted or compacted."""
        # exactlog reports how far it has compacted, in the same response as the leader epochs. With another broker, or
        # without that response, any record of a compacted topic may be missing.
        if history.epochs and self._admin.is_exactlog(partition):
            return history.intact_from
        configs = self._admin.configs(partition[0], purpose="check that compaction has kept the records of a refill")
        return history.end_offset if "compact" in configs.get("cleanup.policy", "") else history.intact_from

    def _check_unchanged(
        self, gaps: Mapping[PartitionKey, RowGap], planned: Mapping[PartitionKey, PartitionHistory]
    ) -> None:
        """Start again after a change that the consumer does not report, before the records that it read are used."""
        for partition, history in self._fetch(gaps).items():
            is_compacted = history.compacted_end > planned[partition].compacted_end
            if is_compacted or check_continuity(gaps[partition].end, history):
                raise RestartNeededError("the log has changed during the refill")

    def _read_letters(
        self, ranges: Mapping[PartitionKey, range], stored: Mapping[PartitionKey, Progress]
    ) -> DeadLetterIndex:
        """Read up to the high watermarks, which follow every letter that was committed with the group's offsets."""
        job = self._job
        if not any(ranges.values()) or not (topics := [*job.retry_topics, *self._letter_topics(ranges)]):
            return DeadLetterIndex(job, ranges, {}, stored)
        histories = self._fetch(
            [(topic, each.id) for topic in topics for each in self._admin.describe(topic).partitions]
        )
        trimmed = {
            each: start
            for each, at in histories.items()
            if (start := self._intact_from(each, at)) > self._needed_from(each, at, stored.get(each))
        }
        letters = DeadLetterIndex(job, ranges, trimmed, stored)
        for topic in topics:
            whole = {
                each: range(max(at.start_offset, self._first_position(each, at).offset), at.end_offset)
                for each, at in histories.items()
                if each[0] == topic
            }
            with closing(RangeReader(job, whole, job.options.delays.due_ms)) as reader:
                while any(whole.values()) and reader.unfinished and not job.is_stopping:
                    for record in reader.read():
                        letters.add(record)
        return letters

    def _letter_topics(self, ranges: Mapping[PartitionKey, range]) -> set[str]:
        """Return today's dead-letter topic and that of the backup's time, unless that one was deleted."""
        job, earlier = self._job, self._progress.letter_topic
        topics = set() if job.options.dead_letter_topic is None else {job.options.dead_letter_topic}
        if earlier is None or earlier.name is None:
            for topic in topics:
                _logger.warning(
                    "The refill of group %s cannot know whether %s was deleted since the backup, which names no "
                    "dead-letter topic. If it was, the records that had failed get rows too, and a redriven one twice.",
                    *(job.options.group, topic),
                )
        elif self._exists(earlier.name, earlier.topic_id):
            topics.add(earlier.name)
        else:
            report_loss(
                job,
                next(each for each, offsets in ranges.items() if offsets),
                f"the dead-letter topic {earlier.name} was deleted after the backup, so a refill cannot know which "
                "records had failed",
                f"Restore a backup from after that topic's last letter, and {ACCEPT_LOSS}. With an older backup, that "
                "would write rows for the failed records, and those of a redriven record twice.",
                DataLossError,
            )
        return topics

    def _exists(self, name: str, earlier_id: str | None) -> bool:
        try:
            topic_id = self._admin.topic_id(name)
        except KafkaException as error:
            if error.args[0].name() != "UNKNOWN_TOPIC_OR_PART":
                raise
            return False
        return None in {topic_id, earlier_id} or topic_id == earlier_id

    def _fetch(self, partitions: Collection[PartitionKey]) -> dict[PartitionKey, PartitionHistory]:
        results = self._histories.fetch(partitions) if partitions else {}
        histories = {}
        for topic, index in partitions:
            result = results.get((topic, index), "the processor is stopping")
            if isinstance(result, str):
                raise RestartNeededError(f"the refill cannot read {topic}-{index}: {result}")
            histories[topic, index] = result
        return histories
