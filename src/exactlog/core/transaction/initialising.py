"""The rules of InitProducerId with a transactional id.

A request without a producer id and epoch takes over the transactional id and fences the previous producer. A request
with the current id and epoch gets the next epoch (KIP-360), unless another producer has taken over. A retry gets the
same response again.
"""

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch
from exactlog.core.model.limits import TRANSACTIONAL_ID_LENGTH_MAX, TRANSACTIONS_PER_CHECK_MAX
from exactlog.core.transaction.aborting import abort
from exactlog.core.transaction.draft import NO_PRODUCER_ID_YET, Draft
from exactlog.core.transaction.entry import (
    EPOCH_MAX,
    LAST_USABLE_EPOCH,
    TransactionEntry,
    create,
    initialise,
    rotate,
)
from exactlog.core.transaction.limits import TransactionLimits
from exactlog.core.transaction.requests import InitOutcome, InitRequest
from exactlog.core.transaction.states import EMPTY, ONGOING


def initialise_producer(request: InitRequest, draft: Draft) -> InitOutcome:
    """Decide the producer id and epoch to return."""
    if not 0 < len(request.transactional_id) <= TRANSACTIONAL_ID_LENGTH_MAX:
        return InitOutcome(error_code=ErrorCode.INVALID_REQUEST)
    if (request.producer_id == NO_PRODUCER_ID) != (request.producer_epoch == NO_PRODUCER_EPOCH):
        return InitOutcome(error_code=ErrorCode.INVALID_REQUEST)
    timeout_ms = _timeout_ms(request.timeout_ms, draft.limits)
    if timeout_ms is None:
        return InitOutcome(error_code=ErrorCode.INVALID_TRANSACTION_TIMEOUT)
    entry = draft.entry(request.transactional_id)
    if entry is None:
        return _begin(request.transactional_id, timeout_ms, draft)
    if not _owns_producer_id(request, entry):
        return InitOutcome(error_code=ErrorCode.PRODUCER_FENCED)
    if entry.state.is_prepared:
        return InitOutcome(error_code=ErrorCode.CONCURRENT_TRANSACTIONS)
    if entry.state is ONGOING:
        return InitOutcome(error_code=ErrorCode.CONCURRENT_TRANSACTIONS if abort(entry, draft) else NO_PRODUCER_ID_YET)
    return _bump_epoch(request, entry, timeout_ms, draft)


def _timeout_ms(requested_ms: int, limits: TransactionLimits) -> int | None:
    """Return the effective transaction timeout, or None if the requested one is rejected."""
    if not limits.clamps_timeout and not 0 < requested_ms <= limits.timeout_ms_max:
        return None
    return min(max(requested_ms, limits.timeout_ms_min), limits.timeout_ms_max)


def _begin(transactional_id: str, timeout_ms: int, draft: Draft) -> InitOutcome:
    """Create a transactional id. At the limit, the longest idle one expires early."""
    if len(draft.head.open_ids) >= draft.limits.transactional_ids_max:
        return InitOutcome(error_code=ErrorCode.CONCURRENT_TRANSACTIONS)
    producer_id = draft.new_producer_id()
    if producer_id is None:
        return InitOutcome(error_code=NO_PRODUCER_ID_YET)
    excess = len(draft.head) + 1 - draft.limits.transactional_ids_max  # more than one after the limit was lowered
    if excess > 0:
        for entry in draft.head.take_longest_idle(min(excess, TRANSACTIONS_PER_CHECK_MAX)):
            draft.remove(entry)
    return _grant(
        create(transactional_id, producer_id=producer_id, timeout_ms=timeout_ms, now_ms=draft.now_ms),
        draft,
    )


def _owns_producer_id(request: InitRequest, entry: TransactionEntry) -> bool:
    """Return whether the request's producer id is absent, current, about to be assigned, or just rotated out."""
    if request.producer_id in {NO_PRODUCER_ID, entry.producer_id, entry.next_producer_id}:
        return True
    return request.producer_id == entry.previous_producer_id and request.producer_epoch >= LAST_USABLE_EPOCH


def _bump_epoch(request: InitRequest, entry: TransactionEntry, timeout_ms: int, draft: Draft) -> InitOutcome:
    """Grant the next epoch, or a new producer id if the epochs are exhausted. No transaction may be open."""
    given = request.producer_epoch
    takes_over = given == NO_PRODUCER_EPOCH
    is_retry = not takes_over and given == entry.last_producer_epoch
    if given != entry.producer_epoch and not takes_over and not is_retry:
        return InitOutcome(error_code=ErrorCode.PRODUCER_FENCED)
    if given != entry.producer_epoch and is_retry and entry.producer_epoch != EPOCH_MAX:
        return _repeat(entry, timeout_ms, draft)
    last = NO_PRODUCER_EPOCH if takes_over else given
    if entry.is_epoch_used_up:
        producer_id = draft.new_producer_id()
        if producer_id is None:
            return InitOutcome(error_code=NO_PRODUCER_ID_YET)
        return _grant(
            rotate(
                entry,
                producer_id=producer_id,
                last_producer_epoch=last,
                timeout_ms=timeout_ms,
                now_ms=draft.now_ms,
            ),
            draft,
        )
    return _grant(
        initialise(
            entry,
            producer_epoch=ProducerEpoch(entry.producer_epoch + 1),
            last_producer_epoch=last,
            timeout_ms=timeout_ms,
            now_ms=draft.now_ms,
        ),
        draft,
    )


def _repeat(entry: TransactionEntry, timeout_ms: int, draft: Draft) -> InitOutcome:
    """Repeat the previous response, which the client did not receive."""
    if entry.state is EMPTY and entry.timeout_ms == timeout_ms:
        return InitOutcome(producer_id=entry.producer_id, producer_epoch=entry.producer_epoch)
    return _grant(
        initialise(
            entry,
            producer_epoch=entry.producer_epoch,
            last_producer_epoch=entry.last_producer_epoch,
            timeout_ms=timeout_ms,
            now_ms=draft.now_ms,
        ),
        draft,
    )


def _grant(entry: TransactionEntry, draft: Draft) -> InitOutcome:
    draft.put(entry)
    return InitOutcome(producer_id=entry.producer_id, producer_epoch=entry.producer_epoch)
