"""The builder of a transaction shard's `Decision`."""

from collections.abc import Callable, Hashable

from msgspec import Struct

from exactlog.core.model.decisions import CancelTimer, Decision, Outcome, PendingResponse, SetTimer, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerId
from exactlog.core.transaction.entry import TransactionEntry, check_transition, complete
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import WriteMarkers
from exactlog.core.transaction.states import DEAD, PREPARE_COMMIT
from exactlog.core.transaction.transaction_record import TransactionRecord
from exactlog.core.transaction.transaction_table import DecidedTransactions

NO_PRODUCER_ID_YET = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
"""The retriable error that Kafka returns while the next block of producer ids is being allocated."""


class Draft(Struct, eq=False):
    """Collects the records, responses, effects and timers of one decision.

    Attributes:
        limits: the limits to enforce.
        head: the state after all earlier decisions.
        coordinator_epoch: the epoch that markers carry.
        new_producer_id: returns an unused producer id, or None if none is available yet.
        now_ms: the time of the decision.
        append_markers: see `TransactionShard.end`.
    """

    limits: TransactionLimits
    head: DecidedTransactions
    coordinator_epoch: int
    new_producer_id: Callable[[], ProducerId | None]
    now_ms: int
    append_markers: Callable[[WriteMarkers], bool] | None = None
    _entries: dict[str, TransactionEntry | None] = {}
    _records: list[TransactionRecord] = []
    _responses: list[PendingResponse] = []
    _immediate_responses: list[PendingResponse] = []
    _effects: list[WriteMarkers] = []
    _timers: dict[Hashable, SetTimer | CancelTimer] = {}

    def entry(self, transactional_id: str) -> TransactionEntry | None:
        """Return an entry, including the changes of this draft."""
        if transactional_id in self._entries:
            return self._entries[transactional_id]
        return self.head.get(transactional_id)

    def put(self, entry: TransactionEntry) -> None:
        """Write an entry. A prepared one needs its markers, and is written as complete if they are appended now."""
        if entry.state.is_prepared:
            markers = self.markers_of(entry)
            if self.append_markers is not None and self.append_markers(markers):
                entry = complete(entry, now_ms=self.now_ms)
            else:
                self.effect(markers)
        self._entries[entry.transactional_id] = entry
        self._records.append(TransactionRecord(entry.transactional_id, entry))

    def remove(self, entry: TransactionEntry) -> None:
        """Write a tombstone for a transactional id."""
        check_transition(entry.state, DEAD)
        self._entries[entry.transactional_id] = None
        self._records.append(TransactionRecord(entry.transactional_id, None))

    def markers_of(self, entry: TransactionEntry) -> WriteMarkers:
        """Return the markers that a prepared entry needs."""
        return WriteMarkers(
            transactional_id=entry.transactional_id,
            producer_id=entry.producer_id,
            producer_epoch=entry.producer_epoch,
            is_commit=entry.state is PREPARE_COMMIT,
            coordinator_epoch=self.coordinator_epoch,
            partitions=entry.partitions,
            transaction_version=entry.client_transaction_version,
            outcome_ms=entry.last_update_ms,
        )

    def effect(self, effect: WriteMarkers) -> None:
        """Add an effect for the runner to execute."""
        self._effects.append(effect)

    def respond(self, waiter: Waiter, outcome: Outcome, *, at_once: bool = False) -> None:
        """Add a response. Set `at_once` only if the waiter itself waits for the commit before it responds."""
        (self._immediate_responses if at_once else self._responses).append(PendingResponse(waiter, outcome))

    def set_timer(self, key: Hashable, delay_ms: int) -> None:
        """Set a timer, replacing any earlier change to the same key."""
        self._timers[key] = SetTimer(key, delay_ms)

    def cancel_timer(self, key: Hashable) -> None:
        self._timers[key] = CancelTimer(key)

    def decision(self) -> Decision:
        return Decision(
            tuple(self._records),
            tuple(self._responses),
            tuple(self._timers.values()),
            None,
            tuple(self._immediate_responses),
            tuple(self._effects),
        )
