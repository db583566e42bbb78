"""Sends DescribeTransactions to a coordinator (KIP-664)."""

from collections.abc import Sequence
from typing import Final

from exactlog.client.ports import ClientSettings
from exactlog.client.transactions import TransactionDescription
from exactlog.client.wire.coordinators import Coordinators
from exactlog.client.wire.rejections import as_error_code, rejection
from exactlog.client.wire.retries import retry
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError, KafkaError, NotFoundError
from exactlog.core.model.ids import ProducerEpoch, ProducerId, TimestampMs, TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.describe_transactions import (
    DescribedTransaction,
    DescribeTransactionsRequest,
    DescribeTransactionsResponse,
)
from exactlog.core.security.needs import on_transactional_id

IDS_PER_REQUEST_MAX: Final = 500


async def describe_with_coordinator(
    coordinators: Coordinators, transactional_id: str, *, settings: ClientSettings
) -> TransactionDescription:
    """Describe a transactional id, with retries. Raise `NotFoundError` if it does not exist."""
    what = f"describe transaction {transactional_id}"

    async def attempt() -> TransactionDescription | None:
        return (await describe_once(coordinators, (transactional_id,)))[transactional_id]

    described = await retry(what, attempt, settings)
    if described is None:
        raise NotFoundError(
            f"transactional id {transactional_id} does not exist",
            kafka_error=ErrorCode.TRANSACTIONAL_ID_NOT_FOUND,
            hint="`exactlog txn list` shows the existing ids; an idle id expires after transactional.id.expiration.ms",
        )
    return described


async def describe_once(
    coordinators: Coordinators, transactional_ids: Sequence[str]
) -> dict[str, TransactionDescription | None]:
    """Describe the ids in one request to the first id's coordinator. An unknown id maps to None.

    An id that belongs to another coordinator raises a retryable error, and its cached coordinator is dropped.
    """
    first = transactional_ids[0]
    connection = await coordinators.connection(first)
    version = connection.versions.pick(ApiKey.DESCRIBE_TRANSACTIONS)
    request = DescribeTransactionsRequest(transactional_ids=tuple(transactional_ids))
    response = await coordinators.request(first, request, DescribeTransactionsResponse, version=version)
    found: dict[str, TransactionDescription | None] = {}
    failure: KafkaError | None = None
    for described in response.transaction_states:
        transactional_id = described.transactional_id
        code = as_error_code(described.error_code)
        if code is ErrorCode.TRANSACTIONAL_ID_NOT_FOUND:
            found[transactional_id] = None
        elif code is not ErrorCode.NONE:
            coordinators.note(transactional_id, described.error_code)
            needs = [on_transactional_id(Operation.DESCRIBE, transactional_id)]
            failure = rejection(described.error_code, f"describe transaction {transactional_id}", needs=needs)
        else:
            found[transactional_id] = _description(described, coordinator=str(connection.address))
    if failure is not None:
        raise failure
    missing = set(transactional_ids) - found.keys()
    if missing:
        raise DecodeError(f"describe transactions: {min(missing)} is missing from the broker's response")
    return found


def _description(described: DescribedTransaction, *, coordinator: str) -> TransactionDescription:
    return TransactionDescription(
        transactional_id=described.transactional_id,
        state=described.transaction_state,
        producer_id=ProducerId(described.producer_id),
        producer_epoch=ProducerEpoch(described.producer_epoch),
        timeout_ms=described.transaction_timeout_ms,
        started_at_ms=(
            TimestampMs(described.transaction_start_time_ms) if described.transaction_start_time_ms >= 0 else None
        ),
        partitions=tuple(
            sorted(
                TopicPartition(topic.topic, partition) for topic in described.topics for partition in topic.partitions
            )
        ),
        coordinator=coordinator,
    )
