"""The changing state that a `Processor` shares with its current run."""

from time import sleep
from typing import Final

from exactlog.eos.processing.earlier_letters import EarlierLetters
from exactlog.eos.processing.lists.list_limits import ListLimits
from exactlog.eos.processing.monitoring.metrics import ProcessorMetrics
from exactlog.eos.processing.options import ProcessorOptions
from exactlog.eos.processing.records import Record
from exactlog.eos.runtime.certificates import CertificateWatch
from exactlog.eos.runtime.status import WaitReasons

_PAUSE_STEP_S: Final = 0.1


class ProcessorJob:
    """The state of a processor's run, with the options that it runs under.

    Attributes:
        retry_topics: the group's retry topics in order, as of the run's start. They include those of removed steps.
        earlier_letters: the records to skip, as of the last read of the database's positions.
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
        self.earlier_letters: EarlierLetters = {}
        self.accepts_loss = False
        self.may_refill = False
        self.discards_output = False
        self.is_stopping = False
        self.running_calls: dict[object, tuple[Record, float, object]] = {}

    @property
    def topics(self) -> list[str]:
        """The subscriptions: the user's, and then the group's retry topics."""
        return [*(each for each in self.options.topics if each not in self.retry_topics), *self.retry_topics]

    def pause(self, seconds: float) -> None:
        """Sleep, but only until a stop."""
        for _ in range(round(seconds / _PAUSE_STEP_S)):
            if not self.is_stopping:
                sleep(_PAUSE_STEP_S)
