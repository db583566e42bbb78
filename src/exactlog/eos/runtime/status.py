"""The state of a processor or a relay, for health checks, its metrics and its log."""

import logging
from collections.abc import Hashable
from dataclasses import dataclass
from time import monotonic
from typing import Final, NamedTuple

from exactlog.concurrency.stalls import StallWatch
from exactlog.core.model.metrics import Registry

_logger = logging.getLogger("exactlog.eos")

LOG_INTERVAL_S: Final = 30.0
_RECOVERY_S: Final = 2.0
OVERDUE_S: Final = 5.0
"""A healthy worker can be this late for a delayed record."""


@dataclass(frozen=True, kw_only=True)
class ProcessorStatus:
    """The result of `Processor.status` and `Relay.status`.

    Attributes:
        is_running: whether a run is in progress. A processor that waits is still running.
        waiting_for: describes the outage, the retry or the handler call of over five seconds that delays it, or the
            cause for which a delayed record is over five seconds late. A standby says that it is one. Otherwise None.
        error: the exception that ended the last run, or None.
        is_stuck: whether the oldest running call of the handler has outlasted `max.poll.interval.ms`.
        stalled_s: how long it has had work and committed none. It is 0 until that has lasted for five minutes, or for
            a longer `max.poll.interval.ms`.
    """

    is_running: bool
    waiting_for: str | None
    error: BaseException | None
    is_stuck: bool = False
    stalled_s: float = 0.0

    @property
    def is_healthy(self) -> bool:
        """Whether it is running and not stuck. This stays true in an outage, because a restart would not help."""
        return self.is_running and not self.is_stuck


class Overdue(NamedTuple):
    """The monotonic time from which a delayed record is late, which may be in the future, and what it waits for."""

    since: float
    reason: str


class WaitReasons:
    """The current reasons for delay, each under a key. Only the run changes them, and any thread may read them.

    Attributes:
        worker: the subject of the log's lines, such as "The processor of group billing".
        stall: reports a delay for which the run logs no reason.
        standby: says that the worker stands by, which is not a failure either.
        overdue: the first delayed record. It is not among the reasons, because its wait is not a failure.
    """

    def __init__(self, worker: str) -> None:
        self.stall = StallWatch()
        self.overdue: Overdue | None = None
        self.standby: str | None = None
        self.worker = worker
        self._reasons: dict[Hashable, str] = {}
        self._ended_at = 0.0
        self._next_log = 0.0

    def begin(self, key: Hashable, reason: str, *, is_logged: bool = True) -> None:
        """Start or continue a wait. All waits share one log line in each interval, because an outage causes many."""
        self._reasons[key] = reason
        if is_logged:
            self.stall.note_report()
        if is_logged and monotonic() >= self._next_log:
            self._next_log = monotonic() + LOG_INTERVAL_S
            _logger.warning("%s waits for %s", self.worker, reason)

    def begin_first(self, key: Hashable, reason: str) -> None:
        """Start or continue a wait that causes the others, so that the status and the log show it instead of them."""
        if key not in self._reasons:
            self._reasons = {key: reason} | self._reasons
            self._next_log = 0.0
        self.begin(key, reason)

    def end(self, key: Hashable) -> None:
        if self._reasons.pop(key, None):
            self._ended_at = monotonic()

    def log_recovery(self) -> None:
        """Log the end of a logged wait after a moment, because one outage can pass from one key to another."""
        if self._next_log and not self._reasons and monotonic() >= self._ended_at + _RECOVERY_S:
            self._next_log = 0.0
            _logger.info("%s no longer waits.", self.worker)

    def clear(self) -> None:
        self._reasons.clear()
        self.overdue = None
        self._next_log = 0.0

    def overdue_s(self) -> float:
        overdue = self.overdue
        late_s = 0.0 if overdue is None else monotonic() - overdue.since
        return late_s if late_s >= OVERDUE_S else 0.0

    def overdue_reason(self) -> str | None:
        overdue = self.overdue
        return overdue.reason if overdue is not None and self.overdue_s() else None

    def oldest(self) -> str | None:
        return next(iter(self._reasons.copy().values()), None)


class WorkerMetrics:
    """The metrics of one `Processor` or `Relay` in one process, over all its runs. Any thread may read them.

    Attributes:
        registry: the registry that holds them all.
        has_failed: whether an error has ended the last run.
    """

    def __init__(self, waits: WaitReasons) -> None:
        self.registry = Registry()
        self.has_failed = False
        self._waits = waits

    def snapshot(self) -> dict[str, float]:
        """Return the value of every series by name."""
        return self.registry.snapshot()

    def _is_failing(self) -> int:
        return int(self.has_failed or self._waits.oldest() is not None)
