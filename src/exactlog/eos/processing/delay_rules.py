"""The rules of `delays_s` and `retry_delays_s`: when a record is due, and where it goes if it fails.

There is no store of timers. A timeout is an ordinary record of a delayed topic. A retry is a copy of the failed record
in the topic of its next step, and commits with that record's offset. Both wait in the log, and are then handled exactly
once like any other input.
"""

from collections.abc import Mapping, Sequence
from copy import copy
from math import ceil
from time import time
from typing import Any

from exactlog.core.group.retry_format import (
    Header,
    RetrySource,
    RetryStep,
    decode_retry_headers,
    retry_step_of,
    steps_in,
)
from exactlog.core.model.clock import Clock
from exactlog.eos.processing.records import Record, headers_of
from exactlog.eos.runtime.output import CURRENT_TIME, Output


class Delays:
    """A processor's delays, and the clock that measures them.

    Attributes:
        topics_ms: the delay of each topic in `delays_s`.
        steps_ms: the delay of each step in `retry_delays_s`.
    """

    def __init__(
        self, group: str, delays_s: Mapping[str, float], steps_s: Sequence[float], clock: Clock | None
    ) -> None:
        self.topics_ms = {topic: ceil(seconds * 1000) for topic, seconds in delays_s.items()}
        self.steps_ms = [ceil(seconds * 1000) for seconds in steps_s]
        self._group = group
        self._clock = clock

    @property
    def has_test_clock(self) -> bool:
        return self._clock is not None

    def with_clock(self, clock: Clock | None) -> Delays:
        """Return the same delays, measured by another clock if there is one."""
        other = copy(self)
        other._clock = clock or self._clock  # noqa: SLF001  the same class
        return other

    def now_ms(self) -> int:
        return int(time() * 1000) if self._clock is None else self._clock.now_ms()

    def stamped(self, outputs: list[Output]) -> list[Output]:
        """Give output the time of a test's clock. With the real time, a timeout could be due when it is sent."""
        if self._clock is None:
            return outputs
        now_ms = self._clock.now_ms()
        return [(*each[:4], now_ms, each[5]) if each[4] == CURRENT_TIME else each for each in outputs]

    def step_of(self, topic: str) -> int:
        """Return the step of one of the group's retry topics, or 0 for any other topic."""
        step = retry_step_of(topic)
        return step.number if step is not None and step.group == self._group else 0

    def retry_topic(self, step: int) -> str:
        return RetryStep(self._group, step).topic

    def delay_ms(self, topic: str) -> int | None:
        """Return a topic's delay, or None if it has none. A retry record can have another: see `due_ms`."""
        if step := self.step_of(topic):
            return [0, *self.steps_ms[:step]][-1]
        return self.topics_ms.get(topic)

    def due_ms(self, record: Record) -> int:
        if step := self.step_of(record.topic()):
            return record.timestamp()[1] + [0, *self.steps_of(record)[:step]][-1]
        return record.timestamp()[1] + self.topics_ms.get(record.topic(), 0)

    def steps_of(self, record: Record) -> list[int]:
        """Return a record's steps. A retry keeps its own, so that a rollback neither runs it early nor ends it."""
        own = steps_in(headers_of(record) or ()) if self.step_of(record.topic()) else []
        return own + self.steps_ms[len(own) :]

    def age_s(self, record: Record) -> float | None:
        """Return the time since a record became due, or None if it has no timestamp."""
        return (self.now_ms() - self.due_ms(record)) / 1000 if record.timestamp()[1] > 0 else None

    def next_retry_topic(self, record: Record) -> str | None:
        """Return the topic in which a failed record waits, or None if it has used all steps."""
        step = self.step_of(record.topic()) + 1
        return self.retry_topic(step) if step <= len(self.steps_of(record)) else None

    def original(self, record: Record) -> Record:
        """Return the record that the handler sees and a dead letter names. Raises `DecodeError`."""
        if self.step_of(record.topic()) and (found := decode_retry_headers(headers_of(record) or ())):
            return OriginalRecord(record, *found)
        return record


class OriginalRecord:
    """Presents a retry record as the message of the first call. An offset to commit must never come from it."""

    def __init__(self, copy: Record, source: RetrySource, headers: list[Header]) -> None:
        self._copy = copy
        self._source = source
        self._headers = headers or None

    def topic(self) -> str:
        return self._source.topic

    def partition(self) -> int:
        return self._source.partition

    def offset(self) -> int:
        return self._source.offset

    def timestamp(self) -> tuple[int, int]:
        return self._source.timestamp_type, self._source.timestamp_ms

    def leader_epoch(self) -> None:
        return None

    def headers(self) -> list[Header] | None:
        return self._headers

    def set_headers(self, headers: list[Header] | None) -> None:
        self._headers = headers

    def key(self) -> bytes | None:
        return self._copy.key()

    def value(self) -> bytes | None:
        return self._copy.value()

    def __len__(self) -> int:
        return len(self._copy)

    def __getattr__(self, name: str) -> Any:  # noqa: ANN401  any other method of a Message
        return getattr(object.__getattribute__(self, "_copy"), name)  # `copy` and `pickle` ask before `__init__`
