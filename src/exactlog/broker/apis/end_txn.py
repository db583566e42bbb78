"""EndTxn (key 26), versions 0 to 5.

Does: commits or aborts a transaction. The response is sent when the outcome is committed, which is never before the
transaction's data. The markers are written with the outcome or after it (see `end_txn_strategy`).
Errors: TRANSACTIONAL_ID_AUTHORIZATION_FAILED, INVALID_REQUEST (empty transactional id), INVALID_PRODUCER_ID_MAPPING,
PRODUCER_FENCED, INVALID_TXN_STATE (no transaction is open, or the opposite outcome was decided),
CONCURRENT_TRANSACTIONS (markers are still being written), COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS,
NOT_COORDINATOR.
Versions: 2 returns PRODUCER_FENCED instead of INVALID_PRODUCER_EPOCH; 5 returns the epoch of the next transaction, and
allows an abort when no transaction is open (KIP-890).
"""

import logging
from collections.abc import Coroutine
from typing import Final

from exactlog.broker.handling.coordinator_requests import RequestWaiter
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId
from exactlog.core.protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from exactlog.core.transaction.requests import EndOutcome, EndRequest

_logger = logging.getLogger(__name__)

FENCED_SINCE = 2
NEXT_PRODUCER_SINCE = 5
# Module-level aliases avoid a slow enum lookup in every request.
_WRITE: Final = Operation.WRITE
_TRANSACTIONAL_ID: Final = ResourceType.TRANSACTIONAL_ID


def handle(request: EndTxnRequest, context: RequestContext) -> EndTxnResponse | Coroutine[None, None, None] | None:
    """Commit or abort the transaction."""
    if not context.allows(_WRITE, _TRANSACTIONAL_ID, request.transactional_id):
        return EndTxnResponse(error_code=ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    if not request.transactional_id:
        return EndTxnResponse(error_code=ErrorCode.INVALID_REQUEST)
    ending = EndRequest(
        transactional_id=request.transactional_id,
        producer_id=ProducerId(request.producer_id),
        producer_epoch=ProducerEpoch(request.producer_epoch),
        is_commit=request.committed,
        transaction_version=2 if context.api_version >= NEXT_PRODUCER_SINCE else 1,
    )

    def respond(outcome: EndOutcome) -> EndTxnResponse:
        if outcome.error_code is not NO_ERROR:
            return reject(outcome.error_code)
        return EndTxnResponse(producer_id=outcome.producer_id, producer_epoch=outcome.producer_epoch)

    def reject(error: ErrorCode) -> EndTxnResponse:
        return EndTxnResponse(error_code=error_for_version(context.api_version, error, fenced_since=FENCED_SINCE))

    waiter = RequestWaiter(context, respond, reject)
    broker = context.broker
    runner = broker.transactions.find(request.transactional_id)
    if runner is None or broker.producer_ids.is_empty:
        return _end_when_ready(ending, waiter, context)
    broker.transactions.end(ending, waiter, runner=runner)
    return None


async def _end_when_ready(ending: EndRequest, waiter: RequestWaiter, context: RequestContext) -> None:
    """End the transaction once its shard is loaded and a spare producer id exists, in case the epoch is exhausted."""
    try:
        await context.broker.producer_ids.fill()
    except OSError as error:
        _logger.error("cannot reserve a block of producer ids: %s", error)
        waiter.fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return
    found = await context.broker.transactions.load(ending.transactional_id)
    if isinstance(found, ErrorCode):
        waiter.fail(found)
    else:
        context.broker.transactions.end(ending, waiter, runner=found)
