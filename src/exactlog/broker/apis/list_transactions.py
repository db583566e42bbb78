"""ListTransactions (key 66), versions 0 to 2 (KIP-664).

Lists the transactional ids that the client may describe, with their producer id and state, from the committed state.
They can be filtered by state, producer id, minimum age (KIP-994) and a pattern that must match the whole id (KIP-1152).

Errors: INVALID_REGULAR_EXPRESSION, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS, NOT_COORDINATOR.
"""

from asyncio.tasks import sleep

from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.linear_pattern import InvalidPattern, LinearPattern
from exactlog.core.protocol.messages.list_transactions import (
    ListedTransaction,
    ListTransactionsRequest,
    ListTransactionsResponse,
)
from exactlog.core.transaction.requests import TransactionDescription
from exactlog.core.transaction.states import TransactionState
from exactlog.storage.partition.waiters import await_callback

_STATES = frozenset(state.kafka_name for state in TransactionState)


IDS_PER_TURN = 100
"""The number of ids to check before yielding to the event loop, because pattern matching is slow."""


async def handle(request: ListTransactionsRequest, context: RequestContext) -> ListTransactionsResponse:
    pattern = _compile(request.transactional_id_pattern)
    if isinstance(pattern, InvalidPattern):
        reason = f"the transactional id pattern cannot be used: {pattern.reason}"
        log_rejection("ListTransactions", ErrorCode.INVALID_REGULAR_EXPRESSION, reason)
        return ListTransactionsResponse(error_code=ErrorCode.INVALID_REGULAR_EXPRESSION)
    transactions = context.broker.transactions
    runners = await transactions.load_all() if transactions.is_enabled else ErrorCode.COORDINATOR_NOT_AVAILABLE
    if isinstance(runners, ErrorCode):
        return ListTransactionsResponse(error_code=runners)
    filters = _Filters(request, pattern, now_ms=context.broker.clock.now_ms())
    listed: list[ListedTransaction] = []
    for runner in runners:
        error = await await_callback(runner.when_committed)  # so that the result includes earlier writes
        if error is not ErrorCode.NONE:
            return ListTransactionsResponse(error_code=error)
        for number, found in enumerate(runner.machine.transactions()):
            if number % IDS_PER_TURN == IDS_PER_TURN - 1:
                await sleep(0)
            if filters.match(found) and context.would_allow(
                Operation.DESCRIBE, ResourceType.TRANSACTIONAL_ID, found.transactional_id
            ):
                listed.append(
                    ListedTransaction(
                        transactional_id=found.transactional_id,
                        producer_id=found.producer_id,
                        transaction_state=found.state,
                    )
                )
    unknown = tuple(state for state in request.state_filters if state not in _STATES)
    return ListTransactionsResponse(unknown_state_filters=unknown, transaction_states=tuple(listed))


class _Filters:
    """The filters of a request. An empty filter matches everything.

    As in Apache Kafka, the age filter checks only the start time. Completed transactions keep theirs, and unused ids
    (start time -1) always match.
    """

    def __init__(self, request: ListTransactionsRequest, pattern: LinearPattern | None, *, now_ms: int) -> None:
        self._states = frozenset(request.state_filters)
        self._producer_ids = frozenset(request.producer_id_filters)
        self._latest_start_ms = now_ms - request.duration_filter if request.duration_filter >= 0 else None
        self._pattern = pattern

    def match(self, found: TransactionDescription) -> bool:
        """Return whether the transaction matches all filters."""
        return (
            (not self._producer_ids or found.producer_id in self._producer_ids)
            and (not self._states or found.state in self._states)
            and (self._latest_start_ms is None or found.start_time_ms < self._latest_start_ms)
            and (self._pattern is None or self._pattern.matches(found.transactional_id))
        )


def _compile(pattern: str | None) -> LinearPattern | InvalidPattern | None:
    return LinearPattern.compile(pattern) if pattern else None
