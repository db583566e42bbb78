"""The arguments and the state that a `Relay` shares with its current run."""

from time import monotonic, time

from exactlog.core.model.clock import Clock
from exactlog.core.model.metrics import Registry
from exactlog.eos.runtime.settings import MARK_TOPIC_PREFIX, ClientSettings
from exactlog.eos.runtime.status import WaitReasons


class RelayMetrics:
    """The metrics of one `Relay` in one process. Any thread may read them.

    Attributes:
        registry: the registry that holds them all.
        has_failed: whether an error has ended the last run.
        oldest_at: when the oldest row was stored, in monotonic time, so that its age grows while the run is blocked.
    """

    def __init__(self, name: str, waits: WaitReasons) -> None:
        self.registry = registry = Registry()
        self.has_failed = False
        self.oldest_at: float | None = None
        self._waits = waits
        labels = {"outbox": name}
        self.published = registry.counter("exactlog_outbox_published_total", "Rows that are published.", labels)
        self.rejected = registry.gauge("exactlog_outbox_rejected_rows", "Rows that their topic rejects.", labels)
        registry.gauge("exactlog_outbox_oldest_seconds", "The oldest row's age, or 0.", labels, read=self._oldest_s)
        text = "1 during an outage, while a row is rejected or a schema lacks a relay, and after a failure."
        registry.gauge("exactlog_outbox_failing", text, labels, read=self._is_failing)

    def snapshot(self) -> dict[str, float]:
        """Return the value of every series by name."""
        return self.registry.snapshot()

    def _oldest_s(self) -> float:
        oldest_at = self.oldest_at
        return 0.0 if oldest_at is None else monotonic() - oldest_at

    def _is_failing(self) -> int:
        return int(self.has_failed or self._waits.oldest() is not None)


class RelayJob:
    """A relay's checked arguments, and what it reports. Signal handlers set `is_stopping` without a lock."""

    def __init__(
        self,
        database: object,
        settings: ClientSettings,
        *,
        name: str,
        takeover_s: float,
        poll_s: float,
        clock: Clock | None,
    ) -> None:
        self.database = database
        self.settings = settings
        self.name = name
        self.mark_topic = MARK_TOPIC_PREFIX + name
        self.takeover_s = takeover_s
        self.poll_s = poll_s
        self.clock = clock
        self.is_stopping = False
        self.waits = WaitReasons(f"The relay of outbox {name}")
        self.metrics = RelayMetrics(name, self.waits)

    def now_ms(self) -> int:
        """Return the time for a record."""
        return int(time() * 1000) if self.clock is None else self.clock.now_ms()
