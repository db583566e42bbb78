"""The metrics of a processor.

A record counts once its effect cannot be undone: at the SQL commit if there is a database, and otherwise at the log's
commit. An earlier count would be repeated after an abort or a rebalance. A commit with an unknown outcome counts no
record, because its records may be handled again.

All series exist from the start, because Prometheus misses the first increase of a new one. None has a topic's label,
because a pattern can select more topics than a `Registry` holds.
"""

from collections.abc import Iterable
from typing import Final

from exactlog.core.model.metrics import Counter, Histogram
from exactlog.eos.processing.batch import DeadLetterOutput, RetryOutput, SkippedOutput
from exactlog.eos.runtime.status import WaitReasons, WorkerMetrics

_DURATION_BOUNDS_S: Final = (0.0001, 0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 300)
_LATENCY_BOUNDS_S: Final = (0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300, 3600)


class ProcessorMetrics(WorkerMetrics):
    """The counts and durations of a `Processor`."""

    def __init__(self, group: str, waits: WaitReasons) -> None:
        super().__init__(waits)
        registry = self.registry
        labels = {"group": group}

        def records(outcome: str) -> Counter:
            text = "Input records whose effect is committed."
            return registry.counter("exactlog_processor_records_total", text, labels | {"outcome": outcome})

        def calls(outcome: str) -> Histogram:
            text, own = "The duration of each call of the handler.", labels | {"outcome": outcome}
            return registry.histogram("exactlog_processor_handler_seconds", text, _DURATION_BOUNDS_S, own)

        def commits(outcome: str) -> Histogram:
            text, own = "The duration of each transaction in the log.", labels | {"outcome": outcome}
            return registry.histogram("exactlog_processor_commit_seconds", text, _DURATION_BOUNDS_S, own)

        self._handled, self._dead_letters, self._refilled = map(records, ("handled", "dead_letter", "refilled"))
        self._postponed = records("postponed")
        self.returned, self.raised = map(calls, ("returned", "raised"))
        self.committed, self.aborted, self.unknown = map(commits, ("committed", "aborted", "unknown"))
        text = "The time from the timestamp of a batch's first record, plus any delay, to its commit."
        self._latency = registry.histogram("exactlog_processor_latency_seconds", text, _LATENCY_BOUNDS_S, labels)
        text = "1 during an outage or a retry, and after a failure."
        registry.gauge("exactlog_processor_failing", text, labels, read=self._is_failing)
        text = "The length of this worker's stall, or 0."
        registry.gauge("exactlog_processor_stalled_seconds", text, labels, read=waits.stall.stalled_s)
        text = "How long this worker's most overdue delayed record has waited since it became due, or 0."
        registry.gauge("exactlog_processor_overdue_seconds", text, labels, read=waits.overdue_s)

    def count_batch(
        self, age_s: float | None, record_count: int, outputs: Iterable[object], *, is_refill: bool = False
    ) -> None:
        """Count a committed batch, given the age of its first record and the output of each call."""
        kinds = list(map(type, outputs))
        letters, postponed = kinds.count(DeadLetterOutput), kinds.count(RetryOutput)
        handled = record_count - letters - postponed - kinds.count(SkippedOutput)
        if is_refill:  # the age of its records says nothing about the service's delay
            self._refilled.inc(handled)
            return
        self._handled.inc(handled)
        self._dead_letters.inc(letters)
        self._postponed.inc(postponed)
        if age_s is not None:
            self._latency.observe(max(age_s, 0))  # the producer's clock may be ahead
