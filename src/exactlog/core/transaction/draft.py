"""The builder of a transaction shard's `Decision`."""

from collections.abc import Callable, Hashable

from msgspec import Struct

from exactlog.core.model.decisions import CancelTimer, Decision, PendingResponse, SetTimer, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerId
from exactlog.core.transaction.entry import TransactionEntry, complete
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import WriteMarkers
from exactlog.core.transaction.states import DEAD, PREPARE_COMMIT, check_transition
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
    """

    limits: TransactionLimits
    head: DecidedTransactions
    coordinator_epoch: int
    new_producer_id: Callable[[], ProducerId | None]
    now_ms: int
    # Tuples are cheaper than lists here, because nearly every decision has at most one of each.
    _records: tuple[TransactionRecord, ...] = ()
    _responses: tuple[PendingResponse, ...] = ()
    _immediate_responses: tuple[PendingResponse, ...] = ()
    _effects: tuple[WriteMarkers, ...] = ()
    _timers: dict[Hashable, SetTimer | CancelTimer] = {}

    def entry(self, transactional_id: str) -> TransactionEntry | None:
        """Return an entry, including the changes of this draft."""
        for record in reversed(self._records):
            if record.transactional_id == transactional_id:
                return record.entry
        return self.head.get(transactional_id)

    def put(self, entry: TransactionEntry) -> None:
        """Write an entry. For a prepared entry, also write its markers."""
        self._records += (TransactionRecord(entry.transactional_id, entry),)
        if entry.state.is_prepared:
            self.write_markers(entry)

    def complete_if(self, append_markers: Callable[[WriteMarkers], bool]) -> None:
        """Write the prepared entry, if this draft has one, as complete instead, provided its markers are appended."""
        if self._effects and append_markers(self._effects[0]):
            (record,) = self._records
            assert record.entry is not None
            completed = complete(record.entry, now_ms=self.now_ms)
            self._records, self._effects = (TransactionRecord(record.transactional_id, completed),), ()

    def remove(self, entry: TransactionEntry) -> None:
        """Write a tombstone for a transactional id."""
        check_transition(entry.state, DEAD)
        self._records += (TransactionRecord(entry.transactional_id, None),)

    def write_markers(self, entry: TransactionEntry) -> None:
        """Request the markers of a prepared entry."""
        self.effect(
            WriteMarkers(
                transactional_id=entry.transactional_id,
                producer_id=entry.producer_id,
                producer_epoch=entry.producer_epoch,
                is_commit=entry.state is PREPARE_COMMIT,
                coordinator_epoch=self.coordinator_epoch,
                partitions=entry.partitions,
                transaction_version=entry.client_transaction_version,
            )
        )

    def effect(self, effect: WriteMarkers) -> None:
        """Add an effect for the runner to execute."""
        self._effects += (effect,)

    def respond(self, waiter: Waiter, outcome: Struct, *, at_once: bool = False) -> None:
        """Add a response. Set `at_once` only if the waiter itself waits for the commit before it responds."""
        response = (PendingResponse(waiter, outcome),)
        if at_once:
            self._immediate_responses += response
        else:
            self._responses += response

    def set_timer(self, key: Hashable, delay_ms: int) -> None:
        """Set a timer, replacing any earlier change to the same key."""
        self._timers[key] = SetTimer(key, delay_ms)

    def cancel_timer(self, key: Hashable) -> None:
        self._timers[key] = CancelTimer(key)

    def decision(self) -> Decision:
        return Decision(
            self._records,
            self._responses,
            tuple(self._timers.values()) if self._timers else (),
            None,
            self._immediate_responses,
            self._effects,
        )
