"""AddOffsetsToTxn (key 25), versions 0 to 4.

Adds the group's `__consumer_offsets` partition to a transaction.

Errors: TRANSACTIONAL_ID_AUTHORIZATION_FAILED, GROUP_AUTHORIZATION_FAILED, INVALID_REQUEST (empty transactional id),
INVALID_PRODUCER_ID_MAPPING, PRODUCER_FENCED (INVALID_PRODUCER_EPOCH before version 2), CONCURRENT_TRANSACTIONS (the
previous transaction is still completing), COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR.
"""

from functools import partial

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_shard
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.handling.limit_rejections import log_transaction_rejection
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from exactlog.core.transaction.requests import AddPartitionsRequest, ErrorOutcome
from exactlog.core.transaction.shard import TransactionShard

FENCED_SINCE = 2


def handle(request: AddOffsetsToTxnRequest, context: RequestContext) -> AddOffsetsToTxnResponse | Later:
    if not context.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, request.transactional_id):
        return AddOffsetsToTxnResponse(error_code=ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return AddOffsetsToTxnResponse(error_code=ErrorCode.GROUP_AUTHORIZATION_FAILED)
    if not request.transactional_id:
        return AddOffsetsToTxnResponse(error_code=ErrorCode.INVALID_REQUEST)
    if context.admit_unless_late(request.transactional_id, request.producer_id, request.producer_epoch) is None:
        return None
    runner = context.broker.groups.find(request.group_id)
    if runner is None:
        return _submit_when_open(request, context)
    return _submit(request, runner.partition.topic_partition, context)


async def _submit_when_open(request: AddOffsetsToTxnRequest, context: RequestContext) -> None:
    try:
        # Open the partition first, to discover any transaction that was left open in it.
        partition = await context.broker.groups.open_partition_of(request.group_id)
    except KafkaError as error:
        reason = f"cannot open the offsets partition of group {request.group_id!r}: {error}"
        log_rejection("AddOffsetsToTxn", ErrorCode.COORDINATOR_NOT_AVAILABLE, reason)
        context.respond_after_wait(AddOffsetsToTxnResponse(error_code=ErrorCode.COORDINATOR_NOT_AVAILABLE))
        return
    later = _submit(request, partition, context)
    if later is not None:
        await later


def _submit(request: AddOffsetsToTxnRequest, partition: TopicPartition, context: RequestContext) -> Later:
    add_request = AddPartitionsRequest(
        transactional_id=request.transactional_id,
        producer_id=ProducerId(request.producer_id),
        producer_epoch=ProducerEpoch(request.producer_epoch),
        partitions=(partition,),
        transaction_version=1,  # in version 2, TxnOffsetCommit adds the partition
    )
    waiter = RequestWaiter(context, partial(_outcome_response, request, context), partial(_response, request, context))
    return submit_to_shard(context.broker.transactions, request.transactional_id, partial(_decide, add_request), waiter)


def _decide(request: AddPartitionsRequest, shard: TransactionShard, waiter: Waiter, now_ms: int) -> Decision:
    return shard.add_partitions(request, waiter, now_ms=now_ms)


def _outcome_response(
    request: AddOffsetsToTxnRequest, context: RequestContext, outcome: ErrorOutcome
) -> AddOffsetsToTxnResponse:
    return _response(request, context, outcome.error_code)


def _response(request: AddOffsetsToTxnRequest, context: RequestContext, error: ErrorCode) -> AddOffsetsToTxnResponse:
    log_transaction_rejection("AddOffsetsToTxn", request.transactional_id, error, context)
    return AddOffsetsToTxnResponse(error_code=error_for_version(context.api_version, error, fenced_since=FENCED_SINCE))
