"""The rules of EndTxn in both versions of the transaction protocol (KIP-98 and KIP-890).

In version 1 the epoch does not change, so a request of one transaction cannot be distinguished from one of the next
(KAFKA-17754), except by its connection (`broker/coordinator/late_requests.py`). In version 2 the epoch is bumped when
the outcome is decided. A request with the previous epoch is then a retry, and one with the current epoch belongs to the
next transaction.
"""

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_PRODUCER_ID
from exactlog.core.transaction.adding import is_current_epoch
from exactlog.core.transaction.draft import NO_PRODUCER_ID_YET, Draft
from exactlog.core.transaction.entry import (
    EPOCH_PER_TRANSACTION_VERSION,
    FIRST_EPOCH,
    LAST_USABLE_EPOCH,
    TransactionEntry,
    prepare,
)
from exactlog.core.transaction.requests import EndOutcome, EndRequest
from exactlog.core.transaction.states import COMPLETE_ABORT, COMPLETE_COMMIT, ONGOING, PREPARE_ABORT, PREPARE_COMMIT

_FENCED = EndOutcome(error_code=ErrorCode.PRODUCER_FENCED)
_INVALID_STATE = EndOutcome(error_code=ErrorCode.INVALID_TXN_STATE)
_CONCURRENT = EndOutcome(error_code=ErrorCode.CONCURRENT_TRANSACTIONS)
_OTHER_PRODUCER = EndOutcome(error_code=ErrorCode.INVALID_PRODUCER_ID_MAPPING)


def end_transaction(request: EndRequest, draft: Draft, outcome_ms: int) -> EndOutcome:
    """Decide the outcome of a transaction, or repeat the result for a retry."""
    if not request.transactional_id:
        return EndOutcome(error_code=ErrorCode.INVALID_REQUEST)
    entry = draft.entry(request.transactional_id)
    if entry is None:
        return _OTHER_PRODUCER
    if request.transaction_version >= EPOCH_PER_TRANSACTION_VERSION:
        return _end_with_next_epoch(request, entry, draft, outcome_ms)
    return _end_at_same_epoch(request, entry, draft, outcome_ms)


def _end_at_same_epoch(request: EndRequest, entry: TransactionEntry, draft: Draft, outcome_ms: int) -> EndOutcome:
    if request.producer_id != entry.producer_id:
        return _OTHER_PRODUCER
    if not is_current_epoch(request.producer_epoch, entry.producer_epoch):
        return _FENCED
    if entry.state is ONGOING:
        version = request.transaction_version
        draft.put(prepare(entry, is_commit=request.is_commit, transaction_version=version, now_ms=outcome_ms))
        return EndOutcome()
    if not _is_outcome(request, entry):
        return _INVALID_STATE
    return _CONCURRENT if entry.state.is_prepared else EndOutcome()


def _end_with_next_epoch(request: EndRequest, entry: TransactionEntry, draft: Draft, outcome_ms: int) -> EndOutcome:
    is_before_rotation = (
        request.producer_id == entry.previous_producer_id
        and request.producer_epoch == LAST_USABLE_EPOCH
        and entry.producer_epoch == FIRST_EPOCH
    )
    producer_id, producer_epoch = entry.next_identity
    if request.producer_id not in (producer_id, entry.producer_id) and not is_before_rotation:
        return _OTHER_PRODUCER
    if _is_retry(request, entry, is_before_rotation=is_before_rotation):
        return _repeat(request, entry)
    if request.producer_id != producer_id or not is_current_epoch(request.producer_epoch, producer_epoch):
        return _FENCED
    if entry.state.is_prepared:
        return _CONCURRENT  # KAFKA-18464: the next transaction must wait for this one's markers.
    if request.is_commit and entry.state is not ONGOING:
        return _INVALID_STATE
    next_producer_id = draft.new_producer_id() if entry.is_epoch_used_up else NO_PRODUCER_ID
    if next_producer_id is None:
        return EndOutcome(error_code=NO_PRODUCER_ID_YET)
    prepared = prepare(
        entry,
        is_commit=request.is_commit,
        transaction_version=request.transaction_version,
        next_producer_id=next_producer_id,
        now_ms=outcome_ms,
    )
    draft.put(prepared)
    producer_id, producer_epoch = prepared.next_identity
    return EndOutcome(producer_id=producer_id, producer_epoch=producer_epoch)


def _is_retry(request: EndRequest, entry: TransactionEntry, *, is_before_rotation: bool) -> bool:
    """Return whether the request refers to the transaction that ended last.

    The previous epoch means a retry only if ending that transaction bumped the epoch. Otherwise the sender was fenced.
    """
    if not (entry.state.is_prepared or entry.state.is_complete) or not entry.has_epoch_per_transaction:
        return False
    if request.producer_id == entry.producer_id:
        return request.producer_epoch + 1 == entry.producer_epoch
    return is_before_rotation


def _repeat(request: EndRequest, entry: TransactionEntry) -> EndOutcome:
    if _is_outcome(request, entry):
        if entry.state.is_prepared:
            return _CONCURRENT
        return EndOutcome(producer_id=entry.producer_id, producer_epoch=entry.producer_epoch)
    # KAFKA-20785: a commit that finds an abort is fenced, because the coordinator may have aborted on timeout.
    return _FENCED if request.is_commit else _INVALID_STATE


def _is_outcome(request: EndRequest, entry: TransactionEntry) -> bool:
    """Return whether the requested outcome is the one that was decided last."""
    if request.is_commit:
        return entry.state in {PREPARE_COMMIT, COMPLETE_COMMIT}
    return entry.state in {PREPARE_ABORT, COMPLETE_ABORT}
