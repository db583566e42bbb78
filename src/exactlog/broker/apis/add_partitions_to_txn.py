"""AddPartitionsToTxn (key 24), versions 0 to 5.

Adds partitions to a transaction, either all or none. Versions 4 and later are for brokers (KIP-890). They batch several
transactions, and `verify_only` checks whether partitions were already added.

Errors:
- TRANSACTIONAL_ID_AUTHORIZATION_FAILED, or CLUSTER_AUTHORIZATION_FAILED from version 4.
- TOPIC_AUTHORIZATION_FAILED (also for internal topics; use AddOffsetsToTxn) and UNKNOWN_TOPIC_OR_PARTITION. The other
  partitions then get OPERATION_NOT_ATTEMPTED.
- INVALID_REQUEST (empty transactional id) and INVALID_PRODUCER_ID_MAPPING.
- PRODUCER_FENCED, or INVALID_PRODUCER_EPOCH before version 2.
- CONCURRENT_TRANSACTIONS: the previous transaction is still completing.
- TRANSACTION_ABORTABLE: a verified partition is not in the transaction, or there are too many partitions.
- COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS and NOT_COORDINATOR.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import partial

from msgspec import Struct

from exactlog.broker.handling.coordinator_requests import OutcomeCollector, submit_to_shard
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.handling.limit_rejections import log_transaction_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, open_partitions
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE, is_internal
from exactlog.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from exactlog.core.transaction.requests import AddPartitionsRequest, ErrorAnswer
from exactlog.core.transaction.shard import TransactionShard

FENCED_SINCE = 2
SEVERAL_SINCE = 4


async def handle(request: AddPartitionsToTxnRequest, context: RequestContext) -> AddPartitionsToTxnResponse | None:
    is_from_client = context.api_version < SEVERAL_SINCE
    if not is_from_client and not context.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME):
        return AddPartitionsToTxnResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    transactions = (_transaction_of_client(request),) if is_from_client else request.transactions
    precheck_errors = [_precheck(transaction, context) for transaction in transactions]
    shard_requests = [
        shard_request
        for transaction, rejected in zip(transactions, precheck_errors, strict=True)
        if not rejected
        for shard_request in _shard_requests(transaction, context)
    ]
    # Open the partitions first, to discover any transaction left open in them before this one is added.
    await _open([key for shard_request in shard_requests for key in shard_request.partitions], context)

    def respond(outcomes: Sequence[Struct | ErrorCode]) -> AddPartitionsToTxnResponse:
        answers = iter([_error_of(*pair, context) for pair in zip(shard_requests, outcomes, strict=True)])
        results = []
        for transaction, rejected in zip(transactions, precheck_errors, strict=True):
            errors = rejected or _errors_by_partition(transaction, answers)
            results.append(_result(transaction, errors))
        if is_from_client:
            return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results[0].topic_results)
        return AddPartitionsToTxnResponse(results_by_transaction=tuple(results))

    slots = OutcomeCollector(len(shard_requests), context, respond).slots
    for shard_request, slot in zip(shard_requests, slots, strict=True):
        shards = context.broker.transactions
        later = submit_to_shard(shards, shard_request.transactional_id, partial(_decide, shard_request), slot)
        if later is not None:
            await later
    return None


_Errors = Mapping[tuple[str, int], ErrorCode]
"""Error codes by topic and partition index."""


def _decide(shard_request: AddPartitionsRequest, shard: TransactionShard, waiter: Waiter, now_ms: int) -> Decision:
    return shard.add_partitions(shard_request, waiter, now_ms=now_ms)


def _transaction_of_client(request: AddPartitionsToTxnRequest) -> AddPartitionsToTxnTransaction:
    return AddPartitionsToTxnTransaction(
        transactional_id=request.v3_and_below_transactional_id,
        producer_id=request.v3_and_below_producer_id,
        producer_epoch=request.v3_and_below_producer_epoch,
        topics=request.v3_and_below_topics,
    )


def _names_of(transaction: AddPartitionsToTxnTransaction) -> list[tuple[str, int]]:
    return [(topic.name, index) for topic in transaction.topics for index in topic.partitions]


def _precheck(transaction: AddPartitionsToTxnTransaction, context: RequestContext) -> _Errors:
    """Return the errors that can be found without the coordinator. The result is empty if there are none."""
    names = _names_of(transaction)
    is_from_client = context.api_version < SEVERAL_SINCE
    transactional_id = transaction.transactional_id
    if is_from_client and not context.allows(Operation.WRITE, ResourceType.TRANSACTIONAL_ID, transactional_id):
        return dict.fromkeys(names, ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    found = {
        (name, index): _check_partition(name, index, context, is_from_client=is_from_client) for name, index in names
    }
    if any(error is not ErrorCode.NONE for error in found.values()):
        return {
            name: error if error is not ErrorCode.NONE else ErrorCode.OPERATION_NOT_ATTEMPTED
            for name, error in found.items()
        }
    return {} if transactional_id else dict.fromkeys(names, ErrorCode.INVALID_REQUEST)


def _check_partition(name: str, index: int, context: RequestContext, *, is_from_client: bool) -> ErrorCode:
    topic = context.broker.topics.by_name(name)
    is_forbidden = is_internal(name) if is_from_client else name == TRANSACTION_STATE
    if is_forbidden or (is_from_client and not context.allows(Operation.WRITE, ResourceType.TOPIC, name)):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if topic is None or not 0 <= index < topic.partition_count:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return ErrorCode.NONE


def _shard_requests(transaction: AddPartitionsToTxnTransaction, context: RequestContext) -> list[AddPartitionsRequest]:
    """Build one coordinator request for all partitions, or one per partition for `verify_only`."""
    topics = context.broker.topics
    partitions = [
        TopicPartition(topic.name, index)
        for name, index in _names_of(transaction)
        if (topic := topics.by_name(name)) is not None
    ]
    verify_only = transaction.verify_only
    return [
        AddPartitionsRequest(
            transactional_id=transaction.transactional_id,
            producer_id=ProducerId(transaction.producer_id),
            producer_epoch=ProducerEpoch(transaction.producer_epoch),
            partitions=together,
            verify_only=verify_only,
            transaction_version=1 if context.api_version < SEVERAL_SINCE else 2,
        )
        for together in ([(partition,) for partition in partitions] if verify_only else [tuple(partitions)])
    ]


async def _open(partitions: Iterable[TopicPartition], context: RequestContext) -> None:
    closed = closed_partitions(context.broker.topics, partitions)
    if closed:
        await open_partitions(context.broker.topics, closed)


def _errors_by_partition(transaction: AddPartitionsToTxnTransaction, answers: Iterator[ErrorCode]) -> _Errors:
    names = _names_of(transaction)
    if transaction.verify_only:
        return {name: next(answers) for name in names}
    return dict.fromkeys(names, next(answers))


def _error_of(request: AddPartitionsRequest, outcome: Struct | ErrorCode, context: RequestContext) -> ErrorCode:
    error = outcome.error_code if isinstance(outcome, ErrorAnswer) else ErrorCode.UNKNOWN_SERVER_ERROR
    if isinstance(outcome, ErrorCode):
        error = outcome
    log_transaction_rejection(
        "AddPartitionsToTxn",
        request.transactional_id,
        error,
        context,
        may_add=not request.verify_only,
        partition_count=len(request.partitions),
    )
    return error_for_version(context.api_version, error, fenced_since=FENCED_SINCE)


def _result(transaction: AddPartitionsToTxnTransaction, errors: _Errors) -> AddPartitionsToTxnResult:
    return AddPartitionsToTxnResult(
        transactional_id=transaction.transactional_id,
        topic_results=tuple(
            AddPartitionsToTxnTopicResult(
                name=topic.name,
                results_by_partition=tuple(
                    AddPartitionsToTxnPartitionResult(
                        partition_index=index, partition_error_code=errors[topic.name, index]
                    )
                    for index in topic.partitions
                ),
            )
            for topic in transaction.topics
        ),
    )
