"""The arguments and the state that a `Relay` shares with its current run."""

from dataclasses import dataclass
from time import monotonic, time

from exactlog.core.model.clock import Clock
from exactlog.eos.runtime.settings import MARK_TOPIC_PREFIX, ClientSettings
from exactlog.eos.runtime.status import WaitReasons, WorkerMetrics


class RelayMetrics(WorkerMetrics):
    """The counts of a `Relay`, and the age of its oldest row.

    Attributes:
        oldest_at: when the oldest row was stored, in monotonic time, so that its age grows while the run is blocked.
    """

    def __init__(self, name: str, waits: WaitReasons) -> None:
        super().__init__(waits)
        self.oldest_at: float | None = None
        registry = self.registry
        labels = {"outbox": name}
        self.published = registry.counter("exactlog_outbox_published_total", "Rows that are published.", labels)
        self.rejected = registry.gauge("exactlog_outbox_rejected_rows", "Rows that their topic rejects.", labels)
        registry.gauge("exactlog_outbox_oldest_seconds", "The oldest row's age, or 0.", labels, read=self._oldest_s)
        text = "1 during an outage, while a row is rejected or a schema lacks a relay, and after a failure."
        registry.gauge("exactlog_outbox_failing", text, labels, read=self._is_failing)

    def _oldest_s(self) -> float:
        oldest_at = self.oldest_at
        return 0.0 if oldest_at is None else monotonic() - oldest_at


@dataclass(repr=False)  # the settings may have a password
class RelayJob:
    """A relay's checked arguments, and what it reports. Signal handlers set `is_stopping` without a lock."""

    database: object
    settings: ClientSettings
    name: str
    takeover_s: float
    poll_s: float
    clock: Clock | None

    def __post_init__(self) -> None:
        self.mark_topic = MARK_TOPIC_PREFIX + self.name
        self.is_stopping = False
        self.waits = WaitReasons(f"The relay of outbox {self.name}")
        self.metrics = RelayMetrics(self.name, self.waits)

    def now_ms(self) -> int:
        """Return the time for a record."""
        return int(time() * 1000) if self.clock is None else self.clock.now_ms()
