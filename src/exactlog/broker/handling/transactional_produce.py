"""Authorizes the transactional batches of a Produce request, and translates coordinator errors for its response.

    coordinator error          version 12 and later      version 11              version 10 and earlier
    PRODUCER_FENCED            INVALID_PRODUCER_EPOCH    INVALID_PRODUCER_EPOCH  INVALID_PRODUCER_EPOCH
    CONCURRENT_TRANSACTIONS    unchanged                 NOT_ENOUGH_REPLICAS     NOT_ENOUGH_REPLICAS
    TRANSACTION_ABORTABLE      unchanged                 unchanged               INVALID_TXN_STATE
    coordinator unavailable    NOT_ENOUGH_REPLICAS       NOT_ENOUGH_REPLICAS     NOT_ENOUGH_REPLICAS

This matches Apache Kafka's ``ReplicaManager``, which uses NOT_ENOUGH_REPLICAS because all clients retry it.
"""

from typing import Final, TypeAlias

from exactlog.broker.coordinator.transaction_writes import Writer
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import InvariantError, KafkaError
from exactlog.core.protocol.messages.produce import PartitionProduceData, ProduceRequest
from exactlog.core.record.batch_format import (
    ATTRIBUTES_POSITION,
    BATCH_OVERHEAD,
    MAGIC,
    MAGIC_POSITION,
    PRODUCER,
    PRODUCER_POSITION,
    TRANSACTIONAL_BIT,
    BatchHeader,
)

ADDS_PARTITIONS_SINCE: Final = 12
"""From this Produce version on, with `transaction.version` 2, a write adds its own partitions (KIP-890)."""
ABORTABLE_SINCE: Final = 11
EPOCHS_PER_TRANSACTION: Final = 2
"""The `transaction.version` from which each transaction has its own epoch."""

_COORDINATOR_UNAVAILABLE: Final = frozenset(
    {
        ErrorCode.COORDINATOR_LOAD_IN_PROGRESS,
        ErrorCode.COORDINATOR_NOT_AVAILABLE,
        ErrorCode.NOT_COORDINATOR,
        ErrorCode.NETWORK_EXCEPTION,
    }
)


_FLAGS_POSITION: Final = ATTRIBUTES_POSITION + 1
"""The position of the low byte of the batch attributes."""
_WRITE: Final = Operation.WRITE
_TRANSACTIONAL_ID: Final = ResourceType.TRANSACTIONAL_ID

Producer: TypeAlias = tuple[int, int]
"""A producer id and epoch, as read from a batch header."""


def transactional_producers(request: ProduceRequest) -> set[Producer]:
    """Return the producers of the request's transactional batches."""
    producers: set[Producer] = set()
    for data in request.topic_data:
        for part in data.partition_data:
            records = part.records
            if (
                records is not None
                and len(records) >= BATCH_OVERHEAD
                and records[_FLAGS_POSITION] & TRANSACTIONAL_BIT
                and records[MAGIC_POSITION] == MAGIC
            ):
                producers.add(PRODUCER.unpack_from(records, PRODUCER_POSITION))
    return producers


def check_transactional_request(
    request: ProduceRequest, context: RequestContext, producers: set[Producer]
) -> ErrorCode | None:
    """Return the error that rejects the whole request, or None if its transactional batches are allowed."""
    transactional_id = request.transactional_id
    if transactional_id is None or not context.allows(_WRITE, _TRANSACTIONAL_ID, transactional_id):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    if len(producers) > 1:
        return ErrorCode.INVALID_PRODUCER_ID_MAPPING
    return None


def check_direct_request(request: ProduceRequest, part: PartitionProduceData, context: RequestContext) -> None:
    """Raise `KafkaError` unless the client may use the transactional id, and the batch suits a direct append."""
    transactional_id, records = request.transactional_id, part.records or b""
    if transactional_id is None or not context.allows(_WRITE, _TRANSACTIONAL_ID, transactional_id):
        message = "A direct append needs a transactional id that the client may write with."
        raise KafkaError(ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED, message)
    is_plain = len(records) < BATCH_OVERHEAD or not records[_FLAGS_POSITION]  # validation rejects a short batch
    if not is_plain or request.acks == 0 or part.conditions is not None:
        message = "A direct append needs acks, a batch that is neither compressed nor transactional, and no txn_id."
        raise KafkaError(ErrorCode.INVALID_REQUEST, message)


def writer_of(request: ProduceRequest, context: RequestContext, header: BatchHeader) -> Writer:
    if request.transactional_id is None:
        raise InvariantError("a transactional batch without a transactional id passed validation")
    return Writer(
        transactional_id=request.transactional_id,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        # With KIP-890, the client adds no partitions beforehand and restarts at sequence 0 in each transaction.
        may_add=context.api_version >= ADDS_PARTITIONS_SINCE
        and context.broker.config.transaction_version >= EPOCHS_PER_TRANSACTION,
    )


def error_for_produce_version(error: ErrorCode, version: int) -> ErrorCode:
    """Translate a coordinator error for a Produce response of this version."""
    translated = error
    if error is ErrorCode.PRODUCER_FENCED:
        translated = ErrorCode.INVALID_PRODUCER_EPOCH
    elif error in _COORDINATOR_UNAVAILABLE or (
        error is ErrorCode.CONCURRENT_TRANSACTIONS and version < ADDS_PARTITIONS_SINCE
    ):
        translated = ErrorCode.NOT_ENOUGH_REPLICAS
    elif error is ErrorCode.TRANSACTION_ABORTABLE and version < ABORTABLE_SINCE:
        translated = ErrorCode.INVALID_TXN_STATE
    return translated
