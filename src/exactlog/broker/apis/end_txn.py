"""EndTxn (key 26), versions 0 to 5.

Does: commits or aborts a transaction. The response is sent when the outcome is committed, which is never before the
transaction's data. The markers are written with the outcome or after it (see `end_txn_strategy`).
Errors: TRANSACTIONAL_ID_AUTHORIZATION_FAILED, INVALID_REQUEST (empty transactional id), INVALID_PRODUCER_ID_MAPPING,
PRODUCER_FENCED, INVALID_TXN_STATE (no transaction is open, or the opposite outcome was decided),
CONCURRENT_TRANSACTIONS (markers are still being written), COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS,
NOT_COORDINATOR. Before version 5, a late request closes its connection (see `late_requests`).
Versions: 2 returns PRODUCER_FENCED instead of INVALID_PRODUCER_EPOCH; 5 returns the epoch of the next transaction, and
allows an abort when no transaction is open (KIP-890).
"""

import logging
from collections.abc import Coroutine
from typing import Final

from msgspec import Struct

from exactlog.broker.coordinator.transactions import TransactionRunner
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome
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
    broker = context.broker
    runner = broker.transactions.find(request.transactional_id)
    if runner is None or broker.producer_ids.is_empty:
        return _end_when_ready(ending, context)
    _submit(runner, ending, context)
    return None


def _submit(runner: TransactionRunner, ending: EndRequest, context: RequestContext) -> None:
    if ending.transaction_version == 1:
        history = context.admit_unless_late(ending.transactional_id, ending.producer_id, ending.producer_epoch)
        if history is None:
            return
        history.note_end(is_commit=ending.is_commit)
    context.broker.transactions.ends.submit(runner, ending, _Waiter(context))


class _Waiter(Struct, eq=False):
    """Sends the coordinator's outcome to the client."""

    _context: RequestContext

    def respond(self, outcome: Outcome) -> None:
        assert isinstance(outcome, EndOutcome)
        if outcome.error_code is NO_ERROR:
            response = EndTxnResponse(producer_id=outcome.producer_id, producer_epoch=outcome.producer_epoch)
            self._context.respond_after_wait(response)
        else:
            self.fail(outcome.error_code)

    def fail(self, error_code: ErrorCode) -> None:
        error_code = error_for_version(self._context.api_version, error_code, fenced_since=FENCED_SINCE)
        self._context.respond_after_wait(EndTxnResponse(error_code=error_code))


async def _end_when_ready(ending: EndRequest, context: RequestContext) -> None:
    """End the transaction once its shard is loaded and a spare producer id exists, in case the epoch is exhausted."""
    try:
        await context.broker.producer_ids.fill()
    except OSError as error:
        _logger.error("cannot reserve a block of producer ids: %s", error)
        _Waiter(context).fail(ErrorCode.COORDINATOR_NOT_AVAILABLE)
        return
    found = await context.broker.transactions.load(ending.transactional_id)
    if isinstance(found, ErrorCode):
        _Waiter(context).fail(found)
    else:
        _submit(found, ending, context)
