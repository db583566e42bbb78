"""A builder for a `Decision`."""

from collections.abc import Hashable

from exactlog.core.group.limits import GroupLimits
from exactlog.core.model.decisions import (
    CancelTimer,
    CoordinatorRecord,
    Decision,
    Outcome,
    PendingResponse,
    ProducerIdentity,
    SetTimer,
    Waiter,
)


class Draft:
    """Collects the records, responses and timer changes of one decision.

    Attributes:
        limits: the coordinator's limits.
        now_ms: the time of the decision.
    """

    def __init__(self, limits: GroupLimits, *, now_ms: int, producer: ProducerIdentity | None = None) -> None:
        """Start an empty decision. If `producer` is given, the records belong to its transaction."""
        self.limits = limits
        self.now_ms = now_ms
        self._producer = producer
        self._records: list[CoordinatorRecord] = []
        self._responses: list[PendingResponse] = []
        self._timers: dict[Hashable, SetTimer | CancelTimer] = {}

    def record(self, record: CoordinatorRecord) -> None:
        """Add a record to append to the log."""
        self._records.append(record)

    def respond(self, waiter: Waiter, outcome: Outcome) -> None:
        """Add a response to send."""
        self._responses.append(PendingResponse(waiter, outcome))

    def set_timer(self, key: Hashable, delay_ms: int) -> None:
        """Set a timer. The last change to a key wins."""
        self._timers[key] = SetTimer(key, delay_ms)

    def cancel_timer(self, key: Hashable) -> None:
        self._timers[key] = CancelTimer(key)

    def include(self, other: Decision) -> None:
        """Add a decision that was built separately, because it might have been discarded."""
        self._records += other.records
        self._responses += other.responses
        self._timers |= {change.key: change for change in other.timers}

    def decision(self) -> Decision:
        return Decision(
            tuple(self._records), tuple(self._responses), tuple(self._timers.values()), producer=self._producer
        )
