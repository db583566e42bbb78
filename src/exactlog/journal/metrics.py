"""The metrics of event journal reads and appends, with Prometheus names."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from enum import Enum
from typing import Final

from exactlog.core.journal.read_plan import ReadPath
from exactlog.core.model.metrics import Counter, Histogram, Registry

_SPARED: Final = "exactlog_journal_spared_total"
_SPARED_TEXT: Final = "Work that reads avoided, by optimization."
_CONSUMER_BOUNDS_S: Final = (0.001, 0.005, 0.01, 0.05, 0.1, 0.5, 1, 5, 30)


class Spared(Enum):
    """The work that a read optimization avoided. The values are metric labels."""

    LOG = "log"
    """The store had reached the barrier, so the log was not read."""
    WAIT_FOR_MARK = "wait_for_mark"
    """The store responded before the mark was acknowledged."""
    SECOND_READ = "second_read"
    """The events came from the records that the scan had buffered."""
    SECOND_CONSUMER = "second_consumer"
    """The remaining events were replicated while the store was being read."""
    SCAN = "scan"
    """The head cache had the journal's summary."""
    PARTITIONS = "partitions"
    """The topic's other partitions were not read."""
    DECODING = "decoding"
    """Records of other journals were skipped by key, without decoding."""


class ConsumerTimes:
    """The durations of one kind of consumer's operations.

    Attributes:
        init: connecting and loading the topic's metadata, and for a replicator also joining its group.
        seek: finding the offset at which to read a partition.
        poll: waiting for the next records.
    """

    def __init__(self, registry: Registry, consumer: str) -> None:
        def histogram(operation: str) -> Histogram:
            labels = {"consumer": consumer, "operation": operation}
            text = "The duration of a consumer's init, seek and poll."
            return registry.histogram("exactlog_journal_consumer_seconds", text, _CONSUMER_BOUNDS_S, labels)

        self.init = histogram("init")
        self.seek = histogram("seek")
        self.poll = histogram("poll")


@contextmanager
def timed(histogram: Histogram) -> Iterator[None]:
    """Observe the duration of a block that succeeds."""
    began = time.monotonic()
    yield
    histogram.observe(time.monotonic() - began)


class JournalMetrics:
    """The metrics of one `Journals`.

    Attributes:
        registry: the registry that holds them all.
        consumer: the times of the head cache and of reads from the log.
        spared: avoided work, by optimization.
        reads: reads, by source.
        scans: scans of a partition's unreplicated tail.
        log_reads: reads that fetched events from the log.
        decoded: action records that were decoded.
        appends: append records that were written.
        conflicts: appends whose expectation failed.
        forks: appends with sequence numbers that were already used.
        renumbered: appends that were retried because another writer was first.
    """

    def __init__(self, registry: Registry | None = None) -> None:
        self.registry = registry or Registry()
        self.consumer = ConsumerTimes(self.registry, "reader")
        counter = self.registry.counter
        self.spared: dict[Spared, Counter] = {
            spared: counter(_SPARED, _SPARED_TEXT, {"what": spared.value}) for spared in Spared
        }
        self.reads: dict[ReadPath, Counter] = {
            path: counter("exactlog_journal_reads_total", "Reads, by the source of their events.", {"path": path.value})
            for path in ReadPath
        }
        self.scans = counter("exactlog_journal_head_scans_total", "Scans of a partition's unreplicated tail.")
        self.log_reads = counter("exactlog_journal_log_reads_total", "Reads that fetched events from the log.")
        self.decoded = counter("exactlog_journal_actions_decoded_total", "Action records that were decoded.")
        self.appends = counter("exactlog_journal_appends_total", "Appends that were written to the log.")
        self.conflicts = counter("exactlog_journal_conflicts_total", "Appends whose expectation failed.")
        self.forks = counter("exactlog_journal_forks_total", "Appends with sequence numbers that were already used.")
        self.renumbered = counter(
            "exactlog_journal_renumbered_total", "Appends that were retried because another writer was first."
        )

    def cache_lookup(self, result: str) -> None:
        """Count a head cache lookup by result: found, gap, ahead, behind, limited, unreadable or undecided."""
        self.registry.counter(
            "exactlog_journal_cache_answers_total", "Head cache lookups, by result.", {"answer": result}
        ).inc()

    def snapshot(self) -> dict[str, float]:
        """Return the value of every series by name."""
        return self.registry.snapshot()
