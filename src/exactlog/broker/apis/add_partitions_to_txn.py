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
from typing import Final

from msgspec import Struct

from exactlog.broker.handling.coordinator_requests import Later, OutcomeCollector, submit_to_shard
from exactlog.broker.handling.error_versions import error_for_version
from exactlog.broker.handling.limit_rejections import log_transaction_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, open_partitions
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.decisions import Decision, Outcome, Waiter
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.model.topic_name import TRANSACTION_STATE, is_internal
from exactlog.core.protocol.messages.add_partitions_to_txn import (
    AddPartitionsToTxnPartitionResult,
    AddPartitionsToTxnRequest,
    AddPartitionsToTxnResponse,
    AddPartitionsToTxnResult,
    AddPartitionsToTxnTopic,
    AddPartitionsToTxnTopicResult,
    AddPartitionsToTxnTransaction,
)
from exactlog.core.transaction.requests import AddPartitionsRequest, ErrorOutcome
from exactlog.core.transaction.shard import TransactionShard

FENCED_SINCE = 2
SEVERAL_SINCE = 4
# Module-level aliases avoid a slow enum lookup in every request.
_WRITE: Final = Operation.WRITE
_TOPIC: Final = ResourceType.TOPIC
_TRANSACTIONAL_ID: Final = ResourceType.TRANSACTIONAL_ID

_Errors = Mapping[tuple[str, int], ErrorCode]
"""Error codes by topic and partition index."""


def handle(request: AddPartitionsToTxnRequest, context: RequestContext) -> AddPartitionsToTxnResponse | Later:
    """Add the partitions. Only a request that must open a partition or load a shard holds up its connection."""
    is_from_client = context.api_version < SEVERAL_SINCE
    if not is_from_client and not context.allows(Operation.CLUSTER_ACTION, ResourceType.CLUSTER, CLUSTER_NAME):
        return AddPartitionsToTxnResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    if is_from_client and (_is_late(request, context) or _submit_if_ready(request, context)):
        return None
    transactions = (_transaction_of_client(request),) if is_from_client else request.transactions
    return _handle_slowly(transactions, [_precheck(transaction, context) for transaction in transactions], context)


def _is_late(request: AddPartitionsToTxnRequest, context: RequestContext) -> bool:
    name, producer_id = request.v3_and_below_transactional_id, request.v3_and_below_producer_id
    is_allowed = context.would_allow(_WRITE, _TRANSACTIONAL_ID, name)
    return is_allowed and context.admit_unless_late(name, producer_id, request.v3_and_below_producer_epoch) is None


def _submit_if_ready(request: AddPartitionsToTxnRequest, context: RequestContext) -> bool:
    """Submit a client's request and return True if it is allowed, its shard is loaded and its partitions are open."""
    transactional_id, topics = request.v3_and_below_transactional_id, request.v3_and_below_topics
    runner = context.broker.transactions.find(transactional_id)
    if runner is None or not transactional_id or not context.allows(_WRITE, _TRANSACTIONAL_ID, transactional_id):
        return False
    registry, partitions = context.broker.topics, []
    for topic in topics:
        name = topic.name
        if registry.by_name(name) is None or is_internal(name) or not context.allows(_WRITE, _TOPIC, name):
            return False
        for index in topic.partitions:
            log = registry.open_partition(name, index)
            if log is None or log.failure is not None:
                return False
            partitions.append(log.topic_partition)
    adding = AddPartitionsRequest(
        transactional_id=transactional_id,
        producer_id=ProducerId(request.v3_and_below_producer_id),
        producer_epoch=ProducerEpoch(request.v3_and_below_producer_epoch),
        partitions=tuple(partitions),
        transaction_version=1,
    )
    waiter = _ClientWaiter(adding, topics, context)
    when_committed = context.broker.transactions.add_without_waiting(runner, adding)
    if when_committed is None:
        runner.decide(lambda shard, now_ms: _decide(adding, shard, waiter, now_ms), request_waiter=waiter)
    else:
        when_committed(waiter.send)
    return True


class _ClientWaiter(Struct, eq=False):
    """Sends the coordinator's result to a client, as the result of each partition."""

    _request: AddPartitionsRequest
    _topics: Sequence[AddPartitionsToTxnTopic]
    _context: RequestContext

    def respond(self, outcome: Outcome) -> None:
        self.send(outcome.error_code if isinstance(outcome, ErrorOutcome) else ErrorCode.UNKNOWN_SERVER_ERROR)

    def send(self, error_code: ErrorCode) -> None:
        if error_code is not NO_ERROR:
            error_code = _error_of(self._request, error_code, self._context)
        errors: _Errors = dict.fromkeys(self._request.partitions, error_code)
        results = _topic_results(self._topics, errors)
        self._context.respond_after_wait(AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results))

    def fail(self, error_code: ErrorCode) -> None:
        self.send(error_code)


async def _handle_slowly(
    transactions: Sequence[AddPartitionsToTxnTransaction], precheck_errors: Sequence[_Errors], context: RequestContext
) -> None:
    shard_requests = [
        shard_request
        for transaction, rejected in zip(transactions, precheck_errors, strict=True)
        if not rejected
        for shard_request in _shard_requests(transaction, context)
    ]
    # Open the partitions first, to discover any transaction left open in them before this one is added.
    await _open([key for shard_request in shard_requests for key in shard_request.partitions], context)

    respond = partial(_response, transactions, precheck_errors, shard_requests, context)
    slots = OutcomeCollector(len(shard_requests), context, respond).slots
    for shard_request, slot in zip(shard_requests, slots, strict=True):
        shards = context.broker.transactions
        later = submit_to_shard(shards, shard_request.transactional_id, partial(_decide, shard_request), slot)
        if later is not None:
            await later


def _response(
    transactions: Sequence[AddPartitionsToTxnTransaction],
    precheck_errors: Sequence[_Errors],
    shard_requests: Sequence[AddPartitionsRequest],
    context: RequestContext,
    outcomes: Sequence[Outcome | ErrorCode],
) -> AddPartitionsToTxnResponse:
    responses = iter([_error_of(*pair, context) for pair in zip(shard_requests, outcomes, strict=True)])
    results = [
        AddPartitionsToTxnResult(
            transactional_id=transaction.transactional_id,
            topic_results=_topic_results(transaction.topics, rejected or _errors_by_partition(transaction, responses)),
        )
        for transaction, rejected in zip(transactions, precheck_errors, strict=True)
    ]
    if context.api_version < SEVERAL_SINCE:
        return AddPartitionsToTxnResponse(results_by_topic_v3_and_below=results[0].topic_results)
    return AddPartitionsToTxnResponse(results_by_transaction=tuple(results))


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
    is_from_client = context.api_version < SEVERAL_SINCE
    transactional_id = transaction.transactional_id
    if is_from_client and not context.allows(_WRITE, _TRANSACTIONAL_ID, transactional_id):
        return dict.fromkeys(_names_of(transaction), ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED)
    errors = {}
    for topic in transaction.topics:
        for index in topic.partitions:
            error = _check_partition(topic.name, index, context, is_from_client=is_from_client)
            if error is not NO_ERROR:
                errors[topic.name, index] = error
    if errors:
        return dict.fromkeys(_names_of(transaction), ErrorCode.OPERATION_NOT_ATTEMPTED) | errors
    return {} if transactional_id else dict.fromkeys(_names_of(transaction), ErrorCode.INVALID_REQUEST)


def _check_partition(name: str, index: int, context: RequestContext, *, is_from_client: bool) -> ErrorCode:
    topic = context.broker.topics.by_name(name)
    is_forbidden = is_internal(name) if is_from_client else name == TRANSACTION_STATE
    if is_forbidden or (is_from_client and not context.allows(_WRITE, _TOPIC, name)):
        return ErrorCode.TOPIC_AUTHORIZATION_FAILED
    if topic is None or not 0 <= index < topic.partition_count:
        return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return NO_ERROR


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


def _errors_by_partition(transaction: AddPartitionsToTxnTransaction, responses: Iterator[ErrorCode]) -> _Errors:
    names = _names_of(transaction)
    if transaction.verify_only:
        return {name: next(responses) for name in names}
    return dict.fromkeys(names, next(responses))


def _error_of(request: AddPartitionsRequest, outcome: Outcome | ErrorCode, context: RequestContext) -> ErrorCode:
    error = outcome.error_code if isinstance(outcome, ErrorOutcome) else ErrorCode.UNKNOWN_SERVER_ERROR
    if error is NO_ERROR:
        return error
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


def _topic_results(
    topics: Sequence[AddPartitionsToTxnTopic], errors: _Errors
) -> tuple[AddPartitionsToTxnTopicResult, ...]:
    results = []
    for topic in topics:
        of_topic = [
            AddPartitionsToTxnPartitionResult(partition_index=index, partition_error_code=errors[topic.name, index])
            for index in topic.partitions
        ]
        results.append(AddPartitionsToTxnTopicResult(name=topic.name, results_by_partition=tuple(of_topic)))
    return tuple(results)
