"""The changing state that a `Processor` shares with its current run."""

import zlib
from collections.abc import Iterable
from time import sleep
from typing import Final

from exactlog.eos.processing.lists.list_limits import ListLimits
from exactlog.eos.processing.monitoring.metrics import ProcessorMetrics
from exactlog.eos.processing.options import ProcessorOptions
from exactlog.eos.processing.passes import Passes
from exactlog.eos.processing.records import Record
from exactlog.eos.runtime.certificates import CertificateWatch
from exactlog.eos.runtime.settings import selects
from exactlog.eos.runtime.status import WaitReasons

_PAUSE_STEP_S: Final = 0.1


def mark_of(topics: Iterable[str]) -> str:
    return f"-merges-{zlib.crc32(' '.join(sorted(set(topics))).encode()):08x}"


class ProcessorJob:
    """The state of a processor's run, with the options that it runs under.

    Attributes:
        retry_topics: the group's retry topics in order, as of the run's start. They include those of removed steps.
        undelayed_topics: the named topics without a delay, and those that a pattern is known to select.
        accepts_loss: the run's `accept_loss`.
        may_refill: the run's `refill`.
        discards_output: whether a refill is in progress.
        is_stopping: whether `stop` was called. Signal handlers set it without a lock.
        running_calls: each running call's record, start time, and coroutine or thread id. Another thread copies it
            before reading.
    """

    def __init__(self, options: ProcessorOptions) -> None:
        self.options = options
        self.waits = WaitReasons(f"The processor of group {options.group}")
        self.certificates = CertificateWatch(options.settings.producer, self.waits)
        self.metrics = ProcessorMetrics(options.group, self.waits)
        self.list_limits = ListLimits(options.batch_records_max)
        self.retry_topics: list[str] = []
        self.has_pattern = any(each.startswith("^") for each in options.topics)
        self.undelayed_topics: set[str] = set()
        self.note_topics(each for each in options.topics if not each.startswith("^"))
        self.passes = Passes(options.group, options.delays)
        self.accepts_loss = False
        self.may_refill = False
        self.discards_output = False
        self.is_stopping = False
        self.running_calls: dict[object, tuple[Record, float, object]] = {}

    @property
    def topics(self) -> list[str]:
        """The subscriptions: the user's, and then the group's retry topics."""
        return [*(each for each in self.options.topics if each not in self.retry_topics), *self.retry_topics]

    @property
    def is_merged(self) -> bool:
        """Whether the oldest record goes first. That would shrink lists to one record, and concurrent calls overlap."""
        return len(self.undelayed_topics) > 1 and not self.options.takes_lists and self.options.concurrency == 1

    @property
    def standby_mark(self) -> str:
        """The end of the consumer's client id if the worker may have to stand by, or else empty."""
        may_stand_by = self.options.database is not None and (self.is_merged or self.has_pattern)
        return mark_of(self.options.topics) if may_stand_by else ""

    def note_topics(self, names: Iterable[str]) -> None:
        """Add the selected ones to `undelayed_topics`."""
        topics, delays = self.options.topics, self.options.delays
        selected = (name for name in names if any(selects(each, name) for each in topics))
        self.undelayed_topics.update(name for name in selected if delays.delay_ms(name) is None)

    def pause(self, seconds: float) -> None:
        """Sleep, but only until a stop."""
        for _ in range(round(seconds / _PAUSE_STEP_S)):
            if not self.is_stopping:
                sleep(_PAUSE_STEP_S)
