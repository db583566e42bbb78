"""Finds the records of a refill that became dead letters or retries, so that the refill skips them.

Such a record left no rows, and a redrive appends a copy of it to the input. If a fixed handler got both the record and
its copy, it would write the rows twice. The same holds for a record and its copy in a retry topic.

The lack of a letter proves a success only if no letter for that record can have been deleted. A partition of letters
loses its oldest ones first, and the letters of one input partition are written in order. So the deleted letters are
harmless if a remaining one is for an earlier record, or was written before the refill's first record existed.
Only the second proof holds after the first step of `retry_delays_s`, because retries overtake each other.
"""

from bisect import bisect
from collections.abc import Iterable, Mapping
from functools import cached_property
from itertools import accumulate
from math import inf
from typing import Final

from exactlog.core.group.share.dead_letter_format import decode_dead_letter
from exactlog.core.record.batch_builder import NewRecord
from exactlog.eos.consumer_state import PartitionKey
from exactlog.eos.processing.job import ProcessorJob
from exactlog.eos.processing.processor_format import Progress
from exactlog.eos.processing.records import Record, headers_of, partition_of

_CLOCK_SKEW_MS_MAX: Final = 60_000


class DeadLetterIndex:
    """One group's letters and retries for some ranges of its input.

    Add the retry topics in the order of their steps, then the letters, and the records of each partition in order.

    `intact_from` has the letters' partitions that have lost records, each with the offset from which it has all.

    Attributes:
        mixed_partition: one whose records the backup has from an earlier pass, if the two passes can differ in them.
    """

    def __init__(
        self,
        job: ProcessorJob,
        ranges: Mapping[PartitionKey, range],
        intact_from: Mapping[PartitionKey, int],
        stored: Mapping[PartitionKey, Progress],
    ) -> None:
        self._group = job.options.group
        self._delays = job.options.delays
        self._has_retry_topics = bool(job.retry_topics)
        self._ranges = ranges
        self._passes = job.passes
        self._stored = stored
        self._repeated = {  # the offsets that the group has handled again since the backup
            each: offsets
            for each, row in stored.items()
            if (current := job.passes.current[each].current_pass) and current.id != row.current_pass.id
            if (offsets := range(current.start, row.position.offset)) and not self._delays.step_of(each[0])
        }
        self.mixed_partition = min(self._repeated, default=None) if self._delays.topics_ms else None
        self._intact_from = intact_from
        self._last_steps: dict[tuple[PartitionKey, int, int], float] = {}  # by the original
        self._retry_times_ms: list[tuple[int, int]] = []  # when an original was due, and when its retry was
        self._first_times_ms: dict[PartitionKey, int] = {}
        self._first_offsets: dict[tuple[PartitionKey, PartitionKey], int] = {}  # by the letter's partition and source

    def add(self, message: Record) -> None:
        delays = self._delays
        if (original := delays.original(message)) is not message:
            group, source, offset = self._group, partition_of(original), original.offset()
            is_replaced = self._passes.is_replaced(message, headers_of(message) or ())
        elif letter := decode_dead_letter(NewRecord(None, None, tuple(headers_of(message) or ()))):
            group, source, offset = letter.group_id, letter.source, letter.offset
            is_replaced = group == self._group and self._passes.replaces(letter.sources)
        else:
            return
        partition = partition_of(message)
        is_intact = message.offset() >= self._intact_from.get(partition, 0)
        if is_intact:
            self._first_times_ms.setdefault(partition, message.timestamp()[1])
        if group != self._group:
            return
        step = self._step_of(message.topic())
        if is_intact and (step == 1 or not self._has_retry_topics):
            self._first_offsets.setdefault((partition, source), offset)
        is_finished = partition in self._stored and message.offset() < self._stored[partition].position.offset
        if offset in self._repeated.get(source, ()) and not is_finished:
            self.mixed_partition = source
        if is_replaced:
            return
        key = source, offset, _content_hash(message)
        is_refilled_retry = original is not message and message.offset() in self._ranges.get(partition, ())
        if is_refilled_retry:  # its original can be older than the backup
            self._retry_times_ms.append((delays.due_ms(original), delays.due_ms(message)))
        if is_refilled_retry or key in self._last_steps or offset in self._ranges.get(source, ()):
            self._last_steps[key] = step

    def add_held(self, spans: Iterable[tuple[int, int]]) -> None:
        """Make the timeouts that are due within a span follow its end, as they follow a retry."""
        self._retry_times_ms += spans

    def has_one_for(self, record: Record) -> bool:
        """Return whether an input record or a retry has failed, and has moved on to a later step or a letter."""
        if not self._last_steps:
            return False
        original = self._delays.original(record)
        last_step = self._last_steps.get((partition_of(original), original.offset(), _content_hash(record)), 0)
        return last_step > self._delays.step_of(record.topic())

    def time_ms(self, record: Record) -> int:
        """Return a record's place in the refill. A timeout follows earlier input and its retries, as it did before."""
        due_ms = self._delays.due_ms(record)
        if record.topic() not in self._delays.topics_ms:
            return due_ms
        originals_ms, latest_ms = self._retry_index
        return max(due_ms, latest_ms[bisect(originals_ms, due_ms)]) + 1

    @cached_property
    def _retry_index(self) -> tuple[list[int], list[int]]:
        """The sorted times of the retried originals, and the time of the last retry among the first N of them."""
        pairs = sorted(self._retry_times_ms)
        return [first for first, _ in pairs], list(accumulate((retry for _, retry in pairs), max, initial=0))

    def may_lack_one_from(self, record: Record) -> bool:
        """Return whether a deleted letter may have been for this record, or for a later one of its partition."""
        step = self._delays.step_of(record.topic())
        later = (each for each in self._intact_from if self._step_of(each[0]) > step)
        return not all(self._has_earlier_letter(each, record) for each in later)

    def trimmed_topics(self) -> list[str]:
        return sorted({topic for topic, _ in self._intact_from})

    def _step_of(self, topic: str) -> float:
        """Return the step of a retry topic. A dead-letter topic comes after all steps."""
        return self._delays.step_of(topic) or inf

    def _has_earlier_letter(self, partition: PartitionKey, record: Record) -> bool:
        """Look for a letter that is for an earlier record, or that was written before this record existed."""
        offset = self._first_offsets.get((partition, partition_of(record)))
        if offset is not None and offset <= record.offset():
            return True
        time_ms = self._first_times_ms.get(partition)
        return time_ms is not None and time_ms + _CLOCK_SKEW_MS_MAX < record.timestamp()[1]


def _content_hash(message: Record) -> int:
    """A letter can outlast its source topic, so its offset alone could name a record of a newer one."""
    return hash((message.key(), message.value()))
