"""Adds partitions to a transaction or verifies them, for AddPartitionsToTxn and Produce (KIP-890).

A transaction begins when its first partitions are added. A request waits while the previous transaction's markers are
being written.
"""

from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import ProducerEpoch, TopicPartition
from exactlog.core.transaction.draft import Draft
from exactlog.core.transaction.entry import LAST_USABLE_EPOCH, TransactionEntry, add
from exactlog.core.transaction.requests import AddPartitionsRequest
from exactlog.core.transaction.states import ONGOING


def add_partitions(request: AddPartitionsRequest, draft: Draft) -> ErrorCode | None:
    """Add or verify the partitions, and return NONE or the error. Return None if the request must wait for markers."""
    if not request.transactional_id:
        return ErrorCode.INVALID_REQUEST
    entry = draft.entry(request.transactional_id)
    if entry is None:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    producer_id, producer_epoch = entry.next_identity
    if request.producer_id != producer_id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    if not is_current_epoch(request.producer_epoch, producer_epoch):
        return ErrorCode.PRODUCER_FENCED
    if entry.state.is_prepared:
        return None
    if entry.state is ONGOING and set(entry.partitions).issuperset(request.partitions):
        return NO_ERROR
    if request.verify_only:
        return ErrorCode.TRANSACTION_ABORTABLE
    partitions = _join(entry.partitions, request.partitions)
    error = _check_limits(entry, len(partitions), draft)
    if error is NO_ERROR:
        draft.put(add(entry, partitions, transaction_version=request.transaction_version, now_ms=draft.now_ms))
    return error


def _join(known: tuple[TopicPartition, ...], added: tuple[TopicPartition, ...]) -> tuple[TopicPartition, ...]:
    """Return the sorted union. The common case, a first single partition, needs no sorting."""
    return tuple(sorted({*known, *added})) if known or len(added) > 1 else added


def is_current_epoch(given: ProducerEpoch, current: ProducerEpoch) -> bool:
    """Return whether a client may use this epoch. The maximum epoch is reserved for markers."""
    return given == current and given <= LAST_USABLE_EPOCH


def _check_limits(entry: TransactionEntry, count: int, draft: Draft) -> ErrorCode:
    """Return the error if a transaction with `count` partitions would exceed a limit, and NONE otherwise."""
    head, limits = draft.head, draft.limits
    if count > limits.partitions_per_transaction_max:
        return ErrorCode.TRANSACTION_ABORTABLE
    before = head.get(entry.transactional_id)
    if before is not None and before.state.is_open:
        count -= len(before.partitions)
    elif len(head.open_ids) >= limits.open_transactions_max:
        return ErrorCode.CONCURRENT_TRANSACTIONS
    return NO_ERROR if head.open_partitions + count <= limits.open_partitions_max else ErrorCode.CONCURRENT_TRANSACTIONS
