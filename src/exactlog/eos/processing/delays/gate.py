"""Releases the records of delayed topics to the handler.

A record is *due* at its timestamp plus its topic's delay. That is enough for a retry, but not for a timeout. After
downtime, an order's payment and its timeout are both in the log, perhaps for different workers, and the timeout must
not come first. So a record of `delays_s` also waits for a *barrier*:

1. Read the clock, and then the high watermarks of the undelayed topics. Wait until the group has committed them.
2. Some of those records may now wait for a retry. So do the same for each retry topic, in the order of the steps. A
   worker of another release may have added a step since this run began, so look for a further topic after the last.
3. Release the records that were due when the clock was read.

The last stable offsets would not do, because another producer's open transaction can hide a committed payment. The
group's offsets need not be stable, because an older offset only delays the release.
"""

import logging
from collections.abc import Callable, Collection
from functools import partial
from math import inf
from time import monotonic
from typing import Final

from confluent_kafka import KafkaException

from exactlog.core.model.errors import ConfigError
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.calls.failures import describe
from exactlog.eos.processing.delays.retry_topics import find_retry_topic
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.partition import PartitionState, PendingRecord
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.records import Record, headers_of
from exactlog.eos.runtime.admin import TopicAdmin
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.eos.runtime.settings import selects
from exactlog.eos.runtime.status import LOG_INTERVAL_S, Overdue

_logger = logging.getLogger("exactlog.eos")

_CHECK_INTERVAL_S: Final = 0.05
_CHECK_INTERVAL_S_MAX: Final = 5.0
_CHECK_TIME_SHARE_MAX: Final = 0.2
_RESAMPLE_S: Final = 5.0
_CLOCK_SKEW_MS_MAX: Final = 60_000


class DelayGate:
    """The barriers of one loop. It stores nothing, so a new loop or worker just begins a new barrier.

    `load_pass` returns whether it has learned the pass over another worker's partition.
    """

    def __init__(
        self, job: ProcessorJob, admin: TopicAdmin, assignment: Assignment, load_pass: Callable[[PartitionKey], bool]
    ) -> None:
        self._load_pass = load_pass
        self._known_passes: set[PartitionKey] = set()
        self._job = job
        self._delays = job.options.delays
        self._admin = admin
        self._assignment = assignment
        self._retry_topics = job.retry_topics.copy()  # it also gets those that this run does not read
        self._passed_ms = -inf  # the group has handled all input that had arrived by then
        self._barrier_ms = 0
        self._stages: list[list[str]] = []  # the subscriptions that the barrier has yet to wait for
        self._ends: dict[PartitionKey, int] | None = None  # those of the first stage
        self._obstacle = "a check of the group's offsets"
        self._began_at = self._check_at = self._log_at = 0.0
        self._skewed_since: float | None = None
        self._checked_topics: set[str] = set()

    def note_assigned(self, topics: Collection[str]) -> None:
        """Raise `ConfigError` if the records of a newly assigned topic can be deleted before they are due."""
        self._known_passes.clear()  # the group may have been empty, and been reset
        for topic in set(topics) - self._checked_topics:
            self._checked_topics.add(topic)
            if delay_ms := self._delays.delay_ms(topic):
                configs = self._admin.configs(topic, purpose="check that the topic's records outlast their delay")
                if 0 <= (retention_ms := int(configs.get("retention.ms", -1))) <= delay_ms:
                    raise ConfigError(
                        f"{topic} has retention.ms={retention_ms}, so its records can be deleted within their delay "
                        f"of {delay_ms / 1000:.10g} s",
                        hint=f"Run `exactlog topic alter {topic} -c retention.ms=-1`.",
                    )

    def release(self) -> list[PendingRecord]:
        """Make the released records ready, and return them. A worker without a due timeout sends no request."""
        partitions = self._assignment.delayed
        released = []
        if partitions:
            now_ms = self._delays.now_ms()
            if monotonic() >= self._check_at and any(self._needs_barrier(each, now_ms) for each in partitions):
                self._check_barrier()
            for partition in partitions:
                until_ms = self._passed_ms if partition.key[0] in self._delays.topics_ms else now_ms
                released += self._assignment.admit(partition, partial(self._is_released, until_ms))
        self._report(partitions)
        return released

    def _is_released(self, until_ms: float, record: Record) -> bool:
        """Return whether a record is due, and the worker knows whether a later pass has replaced it."""
        if self._delays.due_ms(record) > until_ms:
            return False
        for source in self._job.passes.sources_of(record, headers_of(record) or ()):
            if (key := (source.topic, source.partition)) not in self._known_passes:
                own = self._assignment.partitions.get(key)
                if own.is_start_unknown if own is not None else not self._load_pass(key):
                    return False
                self._known_passes.add(key)
        return True

    def waits_for_next_run(self, partition: PartitionState) -> bool:
        """Return whether a partition's due timeout waits for a retry that this run will never handle.

        A run with `follow=False` must then return. Either the retry's topic is newer than the run, or a test's clock
        has yet to make it due, and a test advances its clock only between runs. With the real clock, the run must wait
        for its own retries, or runs that each have a new failure would never handle a timeout.
        """
        now_ms, ends = self._delays.now_ms(), self._ends or {}
        if not self._needs_barrier(partition, now_ms):
            return False
        if any(self._is_unread(topic) for topic, _ in ends):
            return True
        return self._delays.has_test_clock and any(
            each.waiting[0].offset() < ends.get(each.key, 0) and self._delays.due_ms(each.waiting[0]) > now_ms
            for each in self._assignment.delayed
            if each.waiting
        )

    def _needs_barrier(self, partition: PartitionState, now_ms: int) -> bool:
        if not partition.waiting or partition.key[0] not in self._delays.topics_ms:
            return False
        return self._passed_ms < self._delays.due_ms(partition.waiting[0]) <= now_ms

    def _check_barrier(self) -> None:
        began = monotonic()
        try:
            self._advance_barrier()
        except (KafkaException, RestartNeededError) as error:
            self._obstacle = f"the offsets of the group's input ({error})"
        rest_s = (monotonic() - began) / _CHECK_TIME_SHARE_MAX
        self._check_at = monotonic() + min(max(rest_s, _CHECK_INTERVAL_S), _CHECK_INTERVAL_S_MAX)

    def _advance_barrier(self) -> None:
        delays = self._delays
        if not self._stages:
            self._barrier_ms, self._began_at = delays.now_ms(), monotonic()
            undelayed = [each for each in self._job.topics if delays.delay_ms(each) is None]
            self._stages = [undelayed, *([each] for each in self._retry_topics)]
        while self._stages:
            if self._ends is None:
                self._ends = self._sample_ends(self._stages[0])
            elif monotonic() >= self._began_at + _RESAMPLE_S:  # the end of a deleted topic would never be reached
                current = self._sample_ends(self._stages[0])
                self._ends = {each: min(end, current[each]) for each, end in self._ends.items() if each in current}
            if self._ends and not self._has_group_reached(self._ends):
                return
            if len(self._stages) == 1 and (
                added := find_retry_topic(delays, self._admin, step=len(self._retry_topics) + 1)
            ):
                self._retry_topics.append(added)
                self._stages.append([added])
            del self._stages[0]
            self._ends = None
        self._passed_ms = self._barrier_ms

    def _sample_ends(self, subscriptions: list[str]) -> dict[PartitionKey, int]:
        topics = {each for each in subscriptions if not each.startswith("^")}
        if patterns := set(subscriptions) - topics:
            matching = (name for name in self._admin.topic_names() if any(selects(each, name) for each in patterns))
            topics.update(name for name in matching if self._delays.delay_ms(name) is None)
        return {each: end for each, end in self._admin.high_watermarks(topics).items() if end}

    def _has_group_reached(self, ends: dict[PartitionKey, int]) -> bool:
        offsets = {
            (each.topic, each.partition): each.offset for each in self._admin.group_offsets(self._job.options.group)
        }
        for (topic, index), end in ends.items():
            if (offset := max(offsets.get((topic, index), 0), 0)) < end:
                self._obstacle = f"the group to reach offset {end} of {topic}-{index} (it is at {offset})"
                if self._is_unread(topic):
                    self._obstacle += ", which is a new retry topic that this worker reads only after a restart"
                return False
        return True

    def _is_unread(self, topic: str) -> bool:
        return topic in self._retry_topics and topic not in self._job.retry_topics

    def _report(self, partitions: list[PartitionState]) -> None:
        """Publish the next record that is or will be overdue, so that the gauge also rises while the loop hangs."""
        waits, due_ms = self._job.waits, self._delays.due_ms
        firsts = {
            each: each.unhandled[0].record if each.unhandled else each.waiting[0]
            for each in partitions
            if each.unhandled or each.waiting
        }
        if not firsts:
            waits.overdue = self._skewed_since = None
            return
        if not waits.overdue_s():  # a backlog after downtime is worth no warning if it ends soon
            self._log_at = monotonic() + LOG_INTERVAL_S
        now_ms = self._delays.now_ms()
        partition = min(firsts, key=lambda each: due_ms(firsts[each]))
        record = firsts[partition]
        cause = self._obstacle if self._needs_barrier(partition, now_ms) and not partition.unhandled else "earlier work"
        overdue = Overdue(
            monotonic() + (due_ms(record) - now_ms) / 1000, f"{cause}, before it handles {describe(record)}"
        )
        # A timestamp in the future holds up the records behind it. Ignoring it would release that record early.
        newest = max(firsts.values(), key=lambda each: each.timestamp()[1])
        if (ahead_ms := newest.timestamp()[1] - now_ms) > _CLOCK_SKEW_MS_MAX:
            self._skewed_since = self._skewed_since or monotonic()
            skew = f"{describe(newest)}, whose timestamp is {ahead_ms // 1000} s ahead of this worker's clock"
            overdue = min(overdue, Overdue(self._skewed_since, skew))
        else:
            self._skewed_since = None
        waits.overdue = overdue
        if waits.overdue_s() and monotonic() >= self._log_at:
            self._log_at = monotonic() + LOG_INTERVAL_S
            _logger.warning("The processor of group %s waits for %s", self._job.options.group, overdue.reason)
