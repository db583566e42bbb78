"""InitProducerId (key 22), versions 0 to 5.

An idempotent producer gets a new producer id with epoch 0, even if it sends its current id (KIP-360). A transactional
producer gets the producer id of its transactional id, with a higher epoch that fences earlier instances. Any open
transaction is aborted first.

Errors:
- CLUSTER_AUTHORIZATION_FAILED: the client may not write to any topic (KIP-679).
- INVALID_REQUEST: only one of producer id and epoch is set, or the transactional id is empty.
- CONCURRENT_TRANSACTIONS: the previous transaction is still completing, or no id is idle at `transactional.ids.max`.
- PRODUCER_FENCED, or INVALID_PRODUCER_EPOCH before version 4.
- COORDINATOR_NOT_AVAILABLE: transactions are disabled, or a disk error prevents reserving ids.
- TRANSACTIONAL_ID_AUTHORIZATION_FAILED, INVALID_TRANSACTION_TIMEOUT, COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR.
"""

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_shard
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.handling.limit_rejections import log_transaction_rejection
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch, ProducerId
from exactlog.core.model.limits import TRANSACTIONAL_ID_LENGTH_MAX
from exactlog.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from exactlog.core.security.needs import on_cluster
from exactlog.core.transaction.requests import InitOutcome, InitRequest
from exactlog.core.transaction.shard import TransactionShard

FENCED_SINCE = 4


async def handle(request: InitProducerIdRequest, context: RequestContext) -> InitProducerIdResponse | None:
    denied = _authorization_error(request, context)
    if denied is not None:
        return _reject(denied)
    is_incomplete = (request.producer_id == NO_PRODUCER_ID) != (request.producer_epoch == NO_PRODUCER_EPOCH)
    if is_incomplete or request.transactional_id == "":
        return _reject(ErrorCode.INVALID_REQUEST)
    try:
        if request.transactional_id is None:
            producer_id = await context.broker.producer_ids.take()
            return InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)
        await context.broker.producer_ids.fill()
    except OSError as error:
        code, reason = ErrorCode.COORDINATOR_NOT_AVAILABLE, f"cannot reserve producer ids: {error}"
        log_rejection("InitProducerId", code, reason)
        return InitProducerIdResponse(error_code=code, producer_epoch=NO_PRODUCER_EPOCH, write_error=reason)
    later = _submit(request.transactional_id, request, context)
    if later is not None:
        await later
    return None


def _submit(transactional_id: str, request: InitProducerIdRequest, context: RequestContext) -> Later:
    init_request = InitRequest(
        transactional_id=transactional_id,
        timeout_ms=request.transaction_timeout_ms,
        producer_id=ProducerId(request.producer_id),
        producer_epoch=ProducerEpoch(request.producer_epoch),
    )

    def decide(shard: TransactionShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.init_producer_id(init_request, waiter, now_ms=now_ms)

    def respond(outcome: InitOutcome) -> InitProducerIdResponse:
        if outcome.error_code is not ErrorCode.NONE:
            return reject(outcome.error_code)
        return InitProducerIdResponse(producer_id=outcome.producer_id, producer_epoch=outcome.producer_epoch)

    def reject(error: ErrorCode) -> InitProducerIdResponse:
        _log_cause(init_request, error, context)
        return _reject(error_for_version(context.api_version, error, fenced_since=FENCED_SINCE))

    waiter = RequestWaiter(context, respond, reject)
    return submit_to_shard(context.broker.transactions, transactional_id, decide, waiter)


def _log_cause(request: InitRequest, error: ErrorCode, context: RequestContext) -> None:
    """Log the limit or disk error behind a coordinator's error, because the response has no message field."""
    name = request.transactional_id
    match error:
        case ErrorCode.INVALID_REQUEST if len(name) > TRANSACTIONAL_ID_LENGTH_MAX:
            reason = f"the transactional id has {len(name)} characters, and the limit is {TRANSACTIONAL_ID_LENGTH_MAX}"
        case ErrorCode.INVALID_TRANSACTION_TIMEOUT:
            reason = (
                f"transactional id {name!r}: the timeout of {request.timeout_ms} ms is not between 1 and "
                f"transaction.max.timeout.ms ({context.broker.config.transaction_max_timeout_ms})"
            )
        case ErrorCode.CONCURRENT_TRANSACTIONS if _is_new(name, context):
            reason = (
                f"transactional id {name!r}: all {context.broker.config.transactional_ids_max} ids have open "
                "transactions; retry when one ends, or raise transactional.ids.max"
            )
        case ErrorCode.NOT_COORDINATOR | ErrorCode.COORDINATOR_NOT_AVAILABLE:
            log_transaction_rejection("InitProducerId", name, error, context)
            return
        case _:
            return
    log_rejection("InitProducerId", error, reason)


def _is_new(transactional_id: str, context: RequestContext) -> bool:
    runner = context.broker.transactions.find(transactional_id)
    return runner is not None and runner.machine.entry(transactional_id) is None


def _reject(error_code: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=error_code, producer_epoch=NO_PRODUCER_EPOCH)


def _authorization_error(request: InitProducerIdRequest, context: RequestContext) -> ErrorCode | None:
    if request.transactional_id is not None:
        if context.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, request.transactional_id):
            return None
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if context.allows_on_cluster(Operation.IDEMPOTENT_WRITE) or context.allows_any_topic(Operation.WRITE):
        return None
    context.broker.access.audit.denial(context.requester(), context.listener, on_cluster(Operation.IDEMPOTENT_WRITE))
    return ErrorCode.CLUSTER_AUTHORIZATION_FAILED
