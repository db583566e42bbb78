"""The metrics of a replicator."""

from collections.abc import Callable
from typing import Final

from exactlog.core.model.metrics import Registry
from exactlog.journal.metrics import ConsumerTimes

_LATENCY_BOUNDS_S: Final = (0.01, 0.05, 0.1, 0.5, 1, 5, 10, 60, 600, 3600)


class ReplicationMetrics:
    """The metrics of one `Replicator`.

    Attributes:
        registry: the registry that holds them all.
        consumer: the times of its consumers.
        records: records processed.
        actions: actions applied, including replayed ones.
        refused: actions whose expectation failed.
        forks: appends with sequence numbers that were already used.
        polls: batches of records applied.
        restarts: restarts of a topic's replication after a failure.
        latency: seconds from a record's timestamp to its replication.
    """

    def __init__(
        self,
        registry: Registry | None = None,
        *,
        count_quarantined: Callable[[], float] = lambda: 0,
        count_failures: Callable[[], float] = lambda: 0,
    ) -> None:
        self.registry = registry or Registry()
        self.consumer = ConsumerTimes(self.registry, "replicator")
        counter = self.registry.counter
        self.records = counter("exactlog_replicator_records_total", "Records processed.")
        self.actions = counter("exactlog_replicator_actions_total", "Actions applied to the store.")
        self.refused = counter("exactlog_replicator_refused_total", "Actions whose expectation failed.")
        self.forks = counter("exactlog_replicator_forks_total", "Appends with sequence numbers that were already used.")
        self.polls = counter("exactlog_replicator_polls_total", "Batches of records applied.")
        self.restarts = counter(
            "exactlog_replicator_restarts_total", "Restarts of a topic's replication after a failure."
        )
        self.latency = self.registry.histogram(
            "exactlog_replicator_latency_seconds",
            "Time from a record's timestamp to its replication.",
            _LATENCY_BOUNDS_S,
        )
        self.registry.gauge("exactlog_replicator_parked", "Quarantined records.", read=count_quarantined)
        self.registry.gauge(
            "exactlog_replicator_failing", "Topics and partitions whose replication is failing.", read=count_failures
        )

    def snapshot(self) -> dict[str, float]:
        """Return the value of every series by name."""
        return self.registry.snapshot()
