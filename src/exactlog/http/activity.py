"""Keeps the recent throughput and commit latency for the console's charts."""

from collections import deque
from typing import Final

from msgspec import Struct

from exactlog.broker.dispatch import request_latency
from exactlog.broker.services import BrokerServices

INTERVAL_MS: Final = 1_000
SAMPLES_MAX: Final = 120


class Sample(Struct, frozen=True):
    """One interval. `commit_ms` is the mean time to respond to Produce and EndTxn, or None if there were none."""

    records_per_s: float
    bytes_per_s: float
    commit_ms: float | None


class _Totals(Struct, frozen=True):
    at_ms: int
    records: int
    size_bytes: int
    commits: int
    commit_seconds: float


class Activity:
    """Samples the broker every second. The broker's timers stop it at shutdown.

    Attributes:
        samples: the latest samples, oldest first.
    """

    def __init__(self, services: BrokerServices) -> None:
        self.samples: deque[Sample] = deque(maxlen=SAMPLES_MAX)
        self._services = services
        self._latencies = [request_latency(services.metrics, api) for api in ("Produce", "EndTxn")]
        self._last = self._totals()
        services.timers.set(self, INTERVAL_MS, self._sample)

    def count_commits(self) -> int:
        """Return the number of Produce and EndTxn requests so far."""
        return sum(latency.count for latency in self._latencies)

    def _sample(self) -> None:
        self._services.timers.set(self, INTERVAL_MS, self._sample)
        before, now = self._last, self._totals()
        self._last = now
        seconds, commits = max(1, now.at_ms - before.at_ms) / 1000, now.commits - before.commits
        self.samples.append(
            Sample(  # deleting a topic lowers the totals
                max(0, now.records - before.records) / seconds,
                max(0, now.size_bytes - before.size_bytes) / seconds,
                (now.commit_seconds - before.commit_seconds) * 1000 / commits if commits else None,
            )
        )

    def _totals(self) -> _Totals:
        partitions = self._services.topics.open_partitions()
        logs = [log.committed for log in partitions if not log.topic_partition.topic.startswith("__")]
        return _Totals(
            self._services.clock.monotonic_ms(),
            sum(log.end_offset - log.opened_end_offset for log in logs),
            sum(log.size_bytes for log in logs),
            self.count_commits(),
            sum(latency.sum for latency in self._latencies),
        )
