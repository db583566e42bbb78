"""A decision while it is being made."""

from collections.abc import Callable, Hashable

from msgspec import Struct

from exactlog.core.model.decisions import Answer, CancelTimer, Decision, SetTimer, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerId
from exactlog.core.transaction.entry import TransactionEntry
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import WriteMarkers
from exactlog.core.transaction.states import DEAD, PREPARE_COMMIT, check_transition
from exactlog.core.transaction.transaction_record import TransactionRecord
from exactlog.core.transaction.transaction_table import DecidedTransactions

NO_PRODUCER_ID_YET = ErrorCode.COORDINATOR_LOAD_IN_PROGRESS
"""What Kafka answers, and clients retry, while the next block of producer ids is being fetched."""


class Draft(Struct, eq=False):
    """Collects what is to be done. Rules that ask it for an entry see what it has decided already.

    Attributes:
        limits: what it must keep within.
        head: what had been decided before.
        coordinator_epoch: what markers carry.
        new_producer_id: gives one that nobody had; None while there is none.
        now_ms: when it is made.
    """

    limits: TransactionLimits
    head: DecidedTransactions
    coordinator_epoch: int
    new_producer_id: Callable[[], ProducerId | None]
    now_ms: int
    # Tuples, for nearly every decision has none or one of each.
    _records: tuple[TransactionRecord, ...] = ()
    _answers: tuple[Answer, ...] = ()
    _told_at_once: tuple[Answer, ...] = ()
    _effects: tuple[WriteMarkers, ...] = ()
    _timers: dict[Hashable, SetTimer | CancelTimer] = {}

    def entry(self, transactional_id: str) -> TransactionEntry | None:
        """An entry as this decision leaves it."""
        for record in reversed(self._records):
            if record.transactional_id == transactional_id:
                return record.entry
        return self.head.get(transactional_id)

    def put(self, entry: TransactionEntry) -> None:
        """Has an entry written; a prepared one also has its markers written."""
        self._records += (TransactionRecord(entry.transactional_id, entry),)
        if entry.state.is_prepared:
            self.write_markers(entry)

    def remove(self, entry: TransactionEntry) -> None:
        """Has a transactional id forgotten."""
        check_transition(entry.state, DEAD)
        self._records += (TransactionRecord(entry.transactional_id, None),)

    def write_markers(self, entry: TransactionEntry) -> None:
        """Has the markers of a prepared entry written."""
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
        """Has something done elsewhere once this is committed."""
        self._effects += (effect,)

    def answer(self, waiter: Waiter, outcome: Struct, *, at_once: bool = False) -> None:
        """Has somebody told; at once only where who is told waits for the commit itself."""
        answer = (Answer(waiter, outcome),)
        if at_once:
            self._told_at_once += answer
        else:
            self._answers += answer

    def set_timer(self, key: Hashable, delay_ms: int) -> None:
        """Has a timer go off so long from now; the last word about a key counts."""
        self._timers[key] = SetTimer(key, delay_ms)

    def cancel_timer(self, key: Hashable) -> None:
        """Has a timer taken back."""
        self._timers[key] = CancelTimer(key)

    def decision(self) -> Decision:
        """All of it."""
        return Decision(
            self._records,
            self._answers,
            tuple(self._timers.values()) if self._timers else (),
            None,
            self._told_at_once,
            self._effects,
        )
