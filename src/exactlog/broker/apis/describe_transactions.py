"""DescribeTransactions (key 65), version 0 (KIP-664).

Returns each transactional id's producer, transaction state, start time and partitions from the committed state. Topics
that the client may not describe are omitted.

Errors: TRANSACTIONAL_ID_AUTHORIZATION_FAILED, INVALID_REQUEST (empty id), TRANSACTIONAL_ID_NOT_FOUND,
COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR.
"""

from collections.abc import Sequence
from functools import partial
from itertools import groupby

from msgspec import Struct

from exactlog.broker.handling.coordinator_requests import OutcomeCollector, read_when_committed
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.describe_transactions import (
    DescribedTransaction,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
    TransactionTopic,
)
from exactlog.core.transaction.requests import TransactionDescription
from exactlog.core.transaction.shard import TransactionShard


class _Found(Struct, frozen=True):
    """The result of a lookup. `description` is None if the id does not exist."""

    description: TransactionDescription | None


async def handle(request: DescribeTransactionsRequest, context: RequestContext) -> None:
    ids = request.transactional_ids
    errors = [_precheck(transactional_id, context) for transactional_id in ids]

    def respond(outcomes: Sequence[Outcome | ErrorCode]) -> DescribeTransactionsResponse:
        return DescribeTransactionsResponse(
            transaction_states=tuple(
                _describe(transactional_id, outcome, context)
                for transactional_id, outcome in zip(ids, outcomes, strict=True)
            )
        )

    slots = OutcomeCollector(len(ids), context, respond).slots
    async for transactional_id, error_code, slot in in_turns(zip(ids, errors, slots, strict=True)):
        if error_code is not ErrorCode.NONE:
            slot.fail(error_code)
            continue
        runner = await context.broker.transactions.load(transactional_id)
        if isinstance(runner, ErrorCode):
            slot.fail(runner)
        else:
            read_when_committed(runner, partial(_read, transactional_id), slot)


def _read(transactional_id: str, shard: TransactionShard) -> _Found:
    return _Found(shard.describe(transactional_id))


def _precheck(transactional_id: str, context: RequestContext) -> ErrorCode:
    if not context.allows(Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, transactional_id):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    return ErrorCode.NONE if transactional_id else ErrorCode.INVALID_REQUEST


def _describe(transactional_id: str, outcome: Outcome | ErrorCode, context: RequestContext) -> DescribedTransaction:
    found = outcome.description if isinstance(outcome, _Found) else None
    if found is None:
        error = outcome if isinstance(outcome, ErrorCode) else ErrorCode.TRANSACTIONAL_ID_NOT_FOUND
        return DescribedTransaction(error_code=error, transactional_id=transactional_id)
    return DescribedTransaction(
        transactional_id=transactional_id,
        transaction_state=found.state,
        transaction_timeout_ms=found.timeout_ms,
        transaction_start_time_ms=found.start_time_ms,
        producer_id=found.producer_id,
        producer_epoch=found.producer_epoch,
        topics=tuple(
            TransactionTopic(topic=topic, partitions=tuple(key.partition for key in keys))
            for topic, keys in groupby(found.partitions, key=lambda key: key.topic)
            if context.would_allow(Operation.DESCRIBE, ResourceType.TOPIC, topic)
        ),
    )
