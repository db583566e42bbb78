"""The transaction coordinator for one partition of `__transaction_state`, as a pure state machine.

A transaction is Ongoing from its first partition on. One Prepare record decides its outcome. Its markers are then
written, and after that it is Complete. If the markers commit atomically with the outcome, only Complete is written.

The runner must replay a decision's records onto the head state before it requests another decision, and onto the
committed state once they are committed. It then sends the responses and executes the effects. If a group commit fails,
it calls `reset`.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Iterator, Sequence
from typing import Final

from exactlog.core.model.decisions import NOTHING, CoordinatorRecord, Decision, Waiter
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.model.limits import DEFERRED_REQUESTS_PER_TRANSACTION_MAX, TRANSACTIONS_PER_CHECK_MAX
from exactlog.core.transaction.aborting import abort, abort_orphan
from exactlog.core.transaction.adding import add_partitions
from exactlog.core.transaction.deferred_requests import DeferredRequests
from exactlog.core.transaction.draft import NO_PRODUCER_ID_YET, Draft
from exactlog.core.transaction.ending import end_transaction
from exactlog.core.transaction.entry import TransactionEntry, complete
from exactlog.core.transaction.initialising import initialise_producer
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import (
    AddPartitionsRequest,
    EndRequest,
    ErrorOutcome,
    InitRequest,
    TransactionDescription,
    WriteMarkers,
)
from exactlog.core.transaction.states import ONGOING
from exactlog.core.transaction.timeouts import TransactionTimeouts
from exactlog.core.transaction.timer_keys import DeferralTimer, ExpiryCheck, TimeoutCheck
from exactlog.core.transaction.transaction_record import TransactionRecord, decode_record
from exactlog.core.transaction.transaction_table import CommittedTransactions, DecidedTransactions

__all__ = ["TransactionLimits", "TransactionShard"]

_DONE: Final = ErrorOutcome()


class TransactionShard:
    """Decides on the head state, which includes uncommitted decisions, and describes the committed state.

    Args:
        coordinator_epoch: the epoch that markers carry. It increases with every broker startup.
        new_producer_id: returns an unused producer id, or None if none is available yet.
        monotonic_ms: returns the time that measures timeouts. By default, `now_ms` does.

    Attributes:
        ids_with_deferred_requests: a live view. An EndTxn for one of these ids must go through `queue_end`.
    """

    def __init__(
        self,
        limits: TransactionLimits,
        *,
        coordinator_epoch: int,
        new_producer_id: Callable[[], ProducerId | None],
        monotonic_ms: Callable[[], int] | None = None,
    ) -> None:
        self._monotonic_ms = monotonic_ms
        self._timeouts = TransactionTimeouts()
        self._limits = limits
        self._coordinator_epoch = coordinator_epoch
        self._new_producer_id = new_producer_id
        self._head = DecidedTransactions()
        self._committed = CommittedTransactions()
        self._deferred = DeferredRequests()
        self.ids_with_deferred_requests: Collection[str] = self._deferred.by_id.keys()
        self._marking: dict[str, TransactionEntry] = {}
        """The prepared entries whose markers have been requested, so that `reset` does not request them twice."""
        self._ending: dict[str, int] = {}
        """For each transactional id, the number of EndTxn requests that are announced but not decided.

        While an id is here, its adds are deferred. Otherwise a pipelined write of the next transaction would be added
        to the one that is ending.
        """

    # --- producer requests --------------------------------------------------------------------------------------

    def init_producer_id(self, request: InitRequest, waiter: Waiter, *, now_ms: int) -> Decision:
        """Handle InitProducerId. The waiter gets an `InitOutcome`."""
        draft = self._draft(now_ms)
        draft.respond(waiter, initialise_producer(request, draft))
        return draft.decision()

    def add_partitions(self, request: AddPartitionsRequest, waiter: Waiter, *, now_ms: int) -> Decision:
        """Add or verify partitions. The waiter gets an `ErrorOutcome`, now or after the previous transaction ends."""
        draft = self._draft(now_ms)
        error = None if request.transactional_id in self._ending else self._add(request, draft)
        if error is None and not self._deferred.defer(request, waiter, draft):
            error = ErrorCode.CONCURRENT_TRANSACTIONS
        if error is not None:
            self._answer(request, waiter, error, draft)
        return draft.decision()

    def add_without_waiting(self, request: AddPartitionsRequest, *, now_ms: int) -> Sequence[TransactionRecord] | None:
        """Return the records with which a write may be appended now. They are none if its partitions were added.

        Return None if the request has an error or must wait. `add_partitions` then finds out which.
        """
        transactional_id = request.transactional_id
        if transactional_id in self._ending or self._is_ambiguous(transactional_id):
            return None
        entry = self._head.get(transactional_id)
        added = add_partitions(request, entry, self._head, self._limits, now_ms)
        if not isinstance(added, TransactionEntry):
            return None
        return () if added is entry else (TransactionRecord(transactional_id, added),)

    def _add(self, request: AddPartitionsRequest, draft: Draft) -> ErrorCode | None:
        entry = draft.entry(request.transactional_id)
        added = add_partitions(request, entry, self._head, self._limits, draft.now_ms)
        if not isinstance(added, TransactionEntry):
            return added
        if added is not entry:
            draft.put(added)
        return NO_ERROR

    def end(
        self,
        ends: Iterable[tuple[EndRequest, Waiter]],
        *,
        append_markers: Callable[[WriteMarkers], bool] | None = None,
        now_ms: int,
        outcome_ms: int | None = None,
    ) -> Decision:
        """Handle EndTxn requests in order, each of which `expect_end` has announced. Each waiter gets an `EndOutcome`.

        Call it only when the transactions' partitions and data are committed or in the same atomic group commit. An id
        with deferred requests needs its own call, because their limits are checked against the head state.

        Args:
            append_markers: tries to append all markers of one transaction to the atomic group commit that will hold
                this decision, and returns whether it did. That transaction then needs no Prepare record.
            outcome_ms: the time of the outcomes, which the Prepare record and the markers store. Defaults to `now_ms`.
        """
        if outcome_ms is None:
            outcome_ms = now_ms
        draft = Draft(self._limits, self._head, self._coordinator_epoch, self._new_producer_id, now_ms, append_markers)
        ending, deferred = self._ending, self._deferred.by_id
        for request, waiter in ends:
            draft.respond(waiter, end_transaction(request, draft, outcome_ms))
            transactional_id = request.transactional_id
            announced = ending.pop(transactional_id)
            if announced > 1:
                ending[transactional_id] = announced - 1
            elif transactional_id in deferred:
                entry = draft.entry(transactional_id)
                if entry is None or not entry.state.is_prepared:
                    self._resume_deferred(transactional_id, draft)
        return draft.decision()

    def queue_end(self, request: EndRequest, waiter: Waiter, *, now_ms: int) -> Decision:
        """Queue an EndTxn after the deferred requests of its id.

        The waiter gets an `ErrorOutcome`. NONE means that the request may proceed and `expect_end` has been called for
        it.
        """
        draft = self._draft(now_ms)
        if not self._deferred.defer(request, waiter, draft):
            draft.respond(waiter, ErrorOutcome(ErrorCode.CONCURRENT_TRANSACTIONS))
        return draft.decision()

    def expect_end(self, transactional_id: str) -> None:
        """Announce a request for `end`. Until then, new requests for the id are deferred to the next transaction."""
        self._ending[transactional_id] = self._ending.get(transactional_id, 0) + 1

    def is_ending(self, transactional_id: str) -> bool:
        """Return whether the id's transaction has an announced EndTxn or is prepared."""
        entry = self._head.get(transactional_id)
        return transactional_id in self._ending or (entry is not None and entry.state.is_prepared)

    def is_idle_under(self, transactional_id: str, producer_id: ProducerId, producer_epoch: int) -> bool:
        """Return whether this producer holds the id, counting uncommitted decisions, and has no open transaction."""
        entry = self._head.get(transactional_id)
        if entry is None or entry.partitions:
            return False
        return (entry.producer_id, entry.producer_epoch) == (producer_id, producer_epoch)

    def _resume_deferred(self, transactional_id: str, draft: Draft) -> None:
        """Resume the id's deferred requests in order, up to and including the next EndTxn."""
        while transactional_id not in self._ending:
            deferred = self._deferred.pop_oldest(transactional_id, draft)
            if deferred is None:
                return
            if isinstance(deferred.request, EndRequest):
                self.expect_end(transactional_id)
                draft.respond(deferred.waiter, ErrorOutcome(), at_once=True)
                return
            error = self._add(deferred.request, draft)
            if error is None:
                raise InvariantError(f"transactional id {transactional_id} has ended but is still prepared")
            self._answer(deferred.request, deferred.waiter, error, draft)

    # --- effects, timers and administration ---------------------------------------------------------------------

    def markers_written(self, written: WriteMarkers, *, now_ms: int) -> Decision:
        """Complete the transaction that these markers end, and resume its deferred requests."""
        transactional_id = written.transactional_id
        entry = self._head.get(transactional_id)
        if (
            entry is None
            or not entry.state.is_prepared
            or entry.producer_id != written.producer_id
            or entry.producer_epoch != written.producer_epoch
        ):
            return NOTHING
        self._marking.pop(transactional_id, None)
        draft = self._draft(now_ms)
        draft.put(complete(entry, now_ms=now_ms))
        if self._deferred.by_id:
            self._resume_deferred(transactional_id, draft)
        return draft.decision()

    def time_out(self, key: Hashable, *, now_ms: int) -> Decision:
        """Handle an expired timer."""
        match key:
            case TimeoutCheck():
                return self._abort_timed_out(now_ms)
            case ExpiryCheck():
                return self.expire_ids(now_ms=key.deletion_ms)
            case DeferralTimer():
                draft = self._draft(now_ms)
                deferred = self._deferred.pop(key)
                if deferred is not None:
                    self._answer(deferred.request, deferred.waiter, ErrorCode.CONCURRENT_TRANSACTIONS, draft)
                return draft.decision()
            case _:
                raise InvariantError(f"unknown transaction coordinator timer: {key!r}")

    def expire_ids(self, *, now_ms: int) -> Decision:
        """Delete idle transactional ids. A large number is split across several decisions."""
        draft = self._draft(now_ms)
        oldest_ms = now_ms - self._limits.id_expiration_ms
        expired = [
            entry for entry in self._head.entries() if not entry.state.is_open and entry.last_update_ms <= oldest_ms
        ]
        for entry in expired[:TRANSACTIONS_PER_CHECK_MAX]:
            draft.remove(entry)
        if len(expired) > TRANSACTIONS_PER_CHECK_MAX:
            draft.set_timer(ExpiryCheck(now_ms), 0)
        return draft.decision()

    def fence(self, transactional_id: str, waiter: Waiter | None = None, *, now_ms: int) -> Decision:
        """Abort the id's open transaction, if any, and fence its producer. The waiter gets an `ErrorOutcome`.

        A prepared transaction is left unchanged, and the result is CONCURRENT_TRANSACTIONS.
        """
        draft = self._draft(now_ms)
        entry = draft.entry(transactional_id)
        if entry is None:
            error = ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        elif entry.state.is_prepared:
            error = ErrorCode.CONCURRENT_TRANSACTIONS
        else:
            error = NO_ERROR if abort(entry, draft) else NO_PRODUCER_ID_YET
        if waiter is not None:
            draft.respond(waiter, ErrorOutcome(error))
        return draft.decision()

    def abort_orphan(
        self,
        producer_id: ProducerId,
        producer_epoch: ProducerEpoch,
        partition: TopicPartition,
        waiter: Waiter | None = None,
        *,
        now_ms: int,
    ) -> Decision:
        """Abort a transaction in a partition that no entry lists for it. The waiter gets an `ErrorOutcome`.

        Call it on the shard whose `find_by_producer` knows the producer, or on any shard if none does.
        """
        draft = self._draft(now_ms)
        is_done = abort_orphan(producer_id, producer_epoch, partition, draft)
        if waiter is not None:
            draft.respond(waiter, ErrorOutcome(NO_ERROR if is_done else NO_PRODUCER_ID_YET))
        return draft.decision()

    def _abort_timed_out(self, now_ms: int) -> Decision:
        draft = self._draft(now_ms)
        late = self._timed_out(now_ms) if self._limits.write_abort_markers else []
        for entry in late[:TRANSACTIONS_PER_CHECK_MAX]:
            abort(entry, draft, is_fenced_permanently=self._limits.fence_on_timeout)
        is_more = len(late) > TRANSACTIONS_PER_CHECK_MAX
        draft.set_timer(TimeoutCheck(), 0 if is_more else self._limits.check_interval_ms)
        return draft.decision()

    def _timed_out(self, now_ms: int) -> list[TransactionEntry]:
        """Return the ongoing transactions that have exceeded their timeout."""
        entries = (self._head.get(transactional_id) for transactional_id in self._head.open_ids)
        ongoing = [entry for entry in entries if entry is not None and entry.state is ONGOING]
        monotonic_ms = now_ms if self._monotonic_ms is None else self._monotonic_ms()
        return self._timeouts.check(ongoing, now_ms=now_ms, monotonic_ms=monotonic_ms)

    # --- queries ------------------------------------------------------------------------------------------------

    def entry(self, transactional_id: str) -> TransactionEntry | None:
        """Return the head entry of a transactional id, or None."""
        return self._head.get(transactional_id)

    def is_settled(self, transactional_id: str) -> bool:
        """Return whether the id has no uncommitted decisions, in which case both states share its entry object."""
        return self._head.get(transactional_id) is self._committed.get(transactional_id)

    def exceeded_limit(self, transactional_id: str, error: ErrorCode, *, partition_count: int) -> str | None:
        """Describe the limit behind the error of a request that just tried to add partitions. None if there is none."""
        limits, head = self._limits, self._head
        if error is ErrorCode.TRANSACTION_ABORTABLE:
            return (
                f"a transaction can write to at most {limits.partitions_per_transaction_max} partitions; "
                "abort it and write to fewer, or raise transaction.partitions.max"
            )
        is_unknown = error is ErrorCode.INVALID_PRODUCER_ID_MAPPING and head.get(transactional_id) is None
        if is_unknown and self.is_near_id_limit:
            return (
                "the id is unknown, and may have expired early because of transactional.ids.max "
                f"({limits.transactional_ids_max}); restart its producer, and raise that limit"
            )
        if error is not ErrorCode.CONCURRENT_TRANSACTIONS:
            return None
        if len(self._deferred.by_id.get(transactional_id, ())) >= DEFERRED_REQUESTS_PER_TRANSACTION_MAX:
            return f"{DEFERRED_REQUESTS_PER_TRANSACTION_MAX} requests already wait for the previous transaction; retry"
        if self.is_ending(transactional_id):
            return None
        if transactional_id not in head.open_ids and len(head.open_ids) >= limits.open_transactions_max:
            return f"the limit of {limits.open_transactions_max} open transactions is reached; retry when some end"
        if head.open_partitions + partition_count > limits.open_partitions_max:
            return f"open transactions can span at most {limits.open_partitions_max} partitions; retry when some end"
        return None

    def find_by_producer(self, producer_id: ProducerId) -> TransactionEntry | None:
        """Return the head entry with this producer id, or None."""
        return self._head.by_producer_id(producer_id)

    def describe(self, transactional_id: str) -> TransactionDescription | None:
        """Describe the committed state of a transactional id, or return None."""
        entry = self._committed.get(transactional_id)
        return None if entry is None else describe_entry(entry)

    def transactions(self) -> list[TransactionDescription]:
        """Describe the committed state of all transactional ids."""
        return [describe_entry(entry) for entry in self._committed.entries()]

    def open_and_recent_entries(self) -> list[TransactionEntry]:
        """Return the committed entries that are open or changed last. The cost does not grow with the old ids."""
        return self._committed.open_and_recent()

    def committed_entries(self) -> Iterable[TransactionEntry]:
        """Return the committed entries of all transactional ids."""
        return self._committed.entries()

    @property
    def id_count(self) -> int:
        """The number of transactional ids in the head state."""
        return len(self._head)

    @property
    def is_near_id_limit(self) -> bool:
        """Whether half of `transactional.ids.max` is used, so that idle ids may soon expire early."""
        return 2 * len(self._head) >= self._limits.transactional_ids_max

    @property
    def open_count(self) -> int:
        """The number of ongoing or prepared transactions in the head state."""
        return len(self._head.open_ids)

    @property
    def open_partitions(self) -> int:
        """The total number of partitions in those transactions."""
        return self._head.open_partitions

    # --- the log ------------------------------------------------------------------------------------------------

    def restore(self, key: bytes, value: bytes | None, *, producer_id: ProducerId | None = None) -> None:
        """Apply a record to both states while the shard is loading.

        Raises:
            DecodeError: the bytes are not a valid record.
        """
        record = decode_record(key, value)
        self.replay(record, producer_id=producer_id)
        self.replay_committed(record, producer_id=producer_id)

    def replay(self, record: CoordinatorRecord, *, producer_id: ProducerId | None = None) -> None:
        """Apply a decided record to the head state."""
        if producer_id is not None:
            raise _not_in_transactions(record, producer_id)
        entry = self._head.replay(record)
        if entry is not None and entry.state.is_prepared:
            self._marking[entry.transactional_id] = entry

    def replay_committed(self, record: CoordinatorRecord, *, producer_id: ProducerId | None = None) -> None:
        """Apply a committed record to the committed state."""
        if producer_id is not None:
            raise _not_in_transactions(record, producer_id)
        self._committed.replay(record)

    def restore_marker(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Raise `InvariantError`, because this log never contains transactions."""
        ending = "commit" if is_commit else "abort"
        raise InvariantError(f"unexpected {ending} marker of producer {producer_id} in the transaction log")

    def replay_marker(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Raise `InvariantError`, because this log never contains transactions."""
        self.restore_marker(producer_id, is_commit=is_commit)

    def replay_marker_committed(self, producer_id: ProducerId, *, is_commit: bool) -> None:
        """Raise `InvariantError`, because this log never contains transactions."""
        self.restore_marker(producer_id, is_commit=is_commit)

    def live_records(self) -> Iterator[CoordinatorRecord]:
        """Return the records that reproduce the head state. Rewriting them makes all earlier records obsolete."""
        return self._head.live_records()

    def pending_records(self, _: Iterable[CoordinatorRecord], /) -> Iterable[tuple[ProducerId, CoordinatorRecord]]:
        """Return nothing, because this log never contains transactions."""
        return ()

    def loaded(self, *, now_ms: int) -> Decision:
        """Resume after a load: finish the prepared transactions. Ongoing ones keep their original deadlines."""
        draft = self._draft(now_ms)
        self._marking.clear()
        self._write_missing_markers(draft)
        draft.set_timer(TimeoutCheck(), self._limits.check_interval_ms)
        return draft.decision()

    def reset(self, *, now_ms: int) -> Decision:
        """Discard uncommitted decisions, and fail the deferred requests with NOT_COORDINATOR.

        Markers that are being written continue. If a transaction's Complete record was discarded, its markers are
        requested again.
        """
        draft = self._draft(now_ms)
        for transactional_id in self._deferred.transactional_ids():
            for deferred in self._deferred.pop_all(transactional_id, draft):
                self._answer(deferred.request, deferred.waiter, ErrorCode.NOT_COORDINATOR, draft)
        marking, self._marking = self._marking, {}
        self._head = DecidedTransactions()
        for record in self._committed.live_records():
            self._head.replay(record)
        for transactional_id, entry in marking.items():
            if self._head.get(transactional_id) is entry:
                self._marking[transactional_id] = entry
        self._write_missing_markers(draft)
        return draft.decision()

    def resign(self) -> list[Waiter]:
        """Give up the shard, and return the waiters of all deferred requests."""
        waiting = [deferred.waiter for deferred in self._deferred]
        self._deferred.by_id.clear()
        return waiting

    def _write_missing_markers(self, draft: Draft) -> None:
        for transactional_id in self._head.open_ids:
            entry = self._head.get(transactional_id)
            if entry is not None and entry.state.is_prepared and transactional_id not in self._marking:
                self._marking[transactional_id] = entry
                draft.effect(draft.markers_of(entry))

    def _answer(
        self, request: AddPartitionsRequest | EndRequest, waiter: Waiter, error: ErrorCode, draft: Draft
    ) -> None:
        """Respond to a request, before the commit if the request allows it and that is safe."""
        at_once = (
            isinstance(request, AddPartitionsRequest)
            and request.responds_before_commit
            and not self._is_ambiguous(request.transactional_id)
        )
        draft.respond(waiter, _DONE if error is NO_ERROR else ErrorOutcome(error), at_once=at_once)

    def _is_ambiguous(self, transactional_id: str) -> bool:
        """Return whether data must not be appended before the id's decisions are committed.

        That is so in protocol version 1 while the previous transaction's Complete record is uncommitted. A crash could
        lose that record and keep the new data. The old markers would then be written again with the same epoch, and
        would commit or abort the new data as part of the old transaction.
        """
        before = self._committed.get(transactional_id)
        return before is not None and before.state.is_prepared and not before.has_epoch_per_transaction

    def _draft(self, now_ms: int) -> Draft:
        return Draft(self._limits, self._head, self._coordinator_epoch, self._new_producer_id, now_ms)


def _not_in_transactions(record: CoordinatorRecord, producer_id: ProducerId) -> InvariantError:
    return InvariantError(
        f"unexpected transactional record of producer {producer_id} in the transaction log: {record!r}"
    )


def describe_entry(entry: TransactionEntry) -> TransactionDescription:
    """Return the fields of an entry that clients and operators see."""
    return TransactionDescription(
        transactional_id=entry.transactional_id,
        state=entry.state.kafka_name,
        producer_id=entry.producer_id,
        producer_epoch=entry.producer_epoch,
        timeout_ms=entry.timeout_ms,
        start_time_ms=entry.start_time_ms,
        last_update_ms=entry.last_update_ms,
        partitions=entry.partitions,
    )
