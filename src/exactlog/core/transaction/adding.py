"""Adds partitions to a transaction or verifies them, for AddPartitionsToTxn and Produce (KIP-890).

A transaction begins when its first partitions are added. A request waits while the previous transaction's markers are
being written.
"""

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch
from exactlog.core.transaction.entry import LAST_USABLE_EPOCH, TransactionEntry, add
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import AddPartitionsRequest
from exactlog.core.transaction.states import ONGOING
from exactlog.core.transaction.transaction_table import DecidedTransactions


def add_partitions(
    request: AddPartitionsRequest,
    entry: TransactionEntry | None,
    head: DecidedTransactions,
    limits: TransactionLimits,
    now_ms: int,
) -> TransactionEntry | ErrorCode | None:
    """Return the id's entry with the partitions, or the error. Return None if the request must wait for markers.

    The result is `entry` itself if its transaction has the partitions already.
    """
    if entry is None or not request.transactional_id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING if request.transactional_id else ErrorCode.INVALID_REQUEST
    producer_id, producer_epoch = entry.next_identity
    if request.producer_id != producer_id:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    if not is_current_epoch(request.producer_epoch, producer_epoch):
        return ErrorCode.PRODUCER_FENCED
    if entry.state.is_prepared:
        return None
    partitions = request.partitions
    if entry.state is ONGOING and set(entry.partitions).issuperset(partitions):
        return entry
    if request.verify_only:
        return ErrorCode.TRANSACTION_ABORTABLE
    if entry.partitions or len(partitions) > 1:
        partitions = tuple(sorted({*entry.partitions, *partitions}))
    error = _check_limits(entry.transactional_id, len(partitions), head, limits)
    return error or add(entry, partitions, transaction_version=request.transaction_version, now_ms=now_ms)


def _check_limits(
    transactional_id: str, count: int, head: DecidedTransactions, limits: TransactionLimits
) -> ErrorCode | None:
    """Return the error if a transaction with `count` partitions would exceed a limit."""
    if count > limits.partitions_per_transaction_max:
        return ErrorCode.TRANSACTION_ABORTABLE
    before = head.get(transactional_id)
    if before is not None and before.state.is_open:
        count -= len(before.partitions)
    elif len(head.open_ids) >= limits.open_transactions_max:
        return ErrorCode.CONCURRENT_TRANSACTIONS
    return ErrorCode.CONCURRENT_TRANSACTIONS if head.open_partitions + count > limits.open_partitions_max else None


def is_current_epoch(given: ProducerEpoch, current: ProducerEpoch) -> bool:
    """Return whether a client may use this epoch. The maximum epoch is reserved for markers."""
    return given == current and given <= LAST_USABLE_EPOCH
