"""The transactional batches of a Produce request: their authorization, their append, and the coordinator's errors.

    coordinator error          version 12 and later      version 11              version 10 and earlier
    PRODUCER_FENCED            INVALID_PRODUCER_EPOCH    INVALID_PRODUCER_EPOCH  INVALID_PRODUCER_EPOCH
    CONCURRENT_TRANSACTIONS    unchanged                 NOT_ENOUGH_REPLICAS     NOT_ENOUGH_REPLICAS
    TRANSACTION_ABORTABLE      unchanged                 unchanged               INVALID_TXN_STATE
    coordinator unavailable    NOT_ENOUGH_REPLICAS       NOT_ENOUGH_REPLICAS     NOT_ENOUGH_REPLICAS

This matches Apache Kafka's ``ReplicaManager``, which uses NOT_ENOUGH_REPLICAS because all clients retry it.
"""

import logging
from typing import Final

from exactlog.broker.coordinator.late_requests import ProducerHistory
from exactlog.broker.coordinator.transaction_writes import Writer
from exactlog.broker.handling.pending_produce import ProducedBatch, Result, log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import NO_ERROR, ErrorCode
from exactlog.core.model.errors import InvariantError
from exactlog.core.protocol.messages.produce import ProduceRequest
from exactlog.core.record.batch_format import (
    ATTRIBUTES_POSITION,
    BATCH_OVERHEAD,
    MAGIC,
    MAGIC_POSITION,
    PRODUCER,
    PRODUCER_POSITION,
    TRANSACTIONAL_BIT,
)
from exactlog.storage.partition.partition_log import Appended, AppendRejected

_logger = logging.getLogger(__name__)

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


def check_transactional_request(request: ProduceRequest, context: RequestContext) -> ErrorCode | None:
    """Return the error that rejects the whole request, or None if its transactional batches, if any, are allowed."""
    producers: set[tuple[int, int]] = set()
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
    if not producers:
        return None
    transactional_id = request.transactional_id
    if transactional_id is None or not context.allows(_WRITE, _TRANSACTIONAL_ID, transactional_id):
        return ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    return ErrorCode.INVALID_PRODUCER_ID_MAPPING if len(producers) > 1 else None


def append_in_transaction(batches: list[TransactionalBatch]) -> None:
    """Pass a request's transactional batches to the coordinator, which admits each of them now or later."""
    produce, header = batches[0].produce, batches[0].header
    context, transactional_id = produce.context, produce.request.transactional_id
    if transactional_id is None:
        raise InvariantError("a transactional batch without a transactional id passed validation")
    # With KIP-890, the client adds no partitions beforehand and restarts at sequence 0 in each transaction.
    may_add = (
        context.api_version >= ADDS_PARTITIONS_SINCE
        and context.broker.running.current.transaction_version >= EPOCHS_PER_TRANSACTION
    )
    history = None
    if not may_add:
        history = context.admit_unless_late(transactional_id, header.producer_id, header.producer_epoch)
        if history is None:
            return
    writer = Writer(
        transactional_id=transactional_id,
        producer_id=header.producer_id,
        producer_epoch=header.producer_epoch,
        may_add=may_add,
    )
    for batch in batches:
        batch.may_add = may_add
        batch.history = history
    context.broker.transactions.writes.write(writer, batches)
    for batch in batches:
        if batch.is_queued:
            batch.is_deferred = True
            produce.count_deferred(len(batch.records))


class TransactionalBatch(ProducedBatch, eq=False):
    """A batch that is appended when the coordinator admits it. It implements `transaction_writes.Write`.

    Its result waits for two commits: its own, and that of the partition's registration in the transaction. Responding
    without the second could acknowledge data that is later aborted as an orphan.

    Attributes:
        may_add: see `Writer`.
        history: its producer's, under transaction version 1.
        is_queued: whether it is neither appended nor rejected yet.
        is_deferred: whether it was still queued when the handler returned, so that its connection counts its bytes.
    """

    may_add: bool = False
    history: ProducerHistory | None = None
    is_queued: bool = True
    is_deferred: bool = False
    _outcome: Appended | AppendRejected | None = None
    _result: Result | None = None
    _commits_missing: int = 2

    def append(self) -> None:
        """Append the batch, even if the client has disconnected, as an acks=0 client may have."""
        broker = self.produce.context.broker
        self.is_queued = False
        try:
            self._outcome = self._check_retry() or self.partition.append(
                self.header,
                self.records,
                now_ms=broker.clock.now_ms(),
                is_verified=True,
                first_sequence_max=0 if self.may_add else broker.first_sequences.lowest(self.sender),
            )
            self.partition.when_acknowledgeable(self._on_committed)
            if self.is_deferred:
                self.produce.release_deferred(len(self.records))
        except Exception:  # The request would never get a response, so close its connection.
            _logger.exception("cannot append a transactional batch to %s", self.partition.topic_partition)
            self.produce.context.close("handler-error")

    def _check_retry(self) -> AppendRejected | None:
        """Reject the batch if a late one of an aborted transaction has taken its sequence."""
        history, header, software = self.history, self.header, self.produce.context.client_software
        if history is None or not history.is_false_retry(self.partition.topic_partition, header, software):
            return None
        return AppendRejected(
            ErrorCode.UNKNOWN_PRODUCER_ID,
            f"producer {header.producer_id}, epoch {header.producer_epoch}: a late batch of an aborted transaction has "
            f"taken sequence {header.base_sequence}; abort this transaction, and repeat it",
        )

    def _on_committed(self, error: ErrorCode) -> None:
        outcome = self._outcome
        assert outcome is not None
        if self.may_add and error is NO_ERROR and isinstance(outcome, AppendRejected):
            self.produce.context.broker.first_sequences.end(self.sender)  # Its retry must start at sequence 0 anyway.
        result = self.result_of(outcome, error)
        self._result = result = self._result or result  # The error of a failed registration takes precedence.
        self._commits_missing -= 1
        if not self._commits_missing:
            self.produce.set_result(self.result_index, result)

    def on_joined(self, error: ErrorCode) -> None:
        """Handle the commit or failure of the partition's registration in the transaction."""
        if error is not NO_ERROR:
            self._result = self._coordinator_rejection(error)
        self._commits_missing -= 1
        if not self._commits_missing:
            assert self._result is not None
            self.produce.set_result(self.result_index, self._result)

    def reject(self, error: ErrorCode) -> None:
        """Reject the batch with the coordinator's error."""
        self.is_queued = False
        if not error.is_retriable:
            self.produce.context.broker.first_sequences.end(self.sender)
        self.produce.set_result(self.result_index, self._coordinator_rejection(error))
        if self.is_deferred:
            self.produce.release_deferred(len(self.records))

    def _coordinator_rejection(self, error: ErrorCode) -> Result:
        """Build the result for a coordinator's error, and log a broker-side cause."""
        request, context = self.produce.request, self.produce.context
        reason = context.broker.transactions.explain_rejection(
            request.transactional_id or "",
            error,
            may_add=self.may_add,
            partition_count=sum(len(data.partition_data) for data in request.topic_data),
        )
        error_code = error_for_produce_version(error, context.api_version)
        if reason is not None:
            log_rejection(self.partition.topic_partition, error_code, reason)
        detail = "" if reason is None else f": {reason}"
        return self.rejection(error_code, f"The transaction coordinator rejected the batch with {error.name}{detail}.")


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
