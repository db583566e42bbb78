"""Interfaces, data types and errors for writing and administering transactions.

The retry rules and common errors in `exactlog.client.ports` apply here too.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Final, Protocol, Self

import msgspec

from exactlog.client.groups import CommittedOffset
from exactlog.client.produced import ProducedRecord, ProducerIdentity
from exactlog.core.codec.compression import Compression
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model import errors
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ExactlogError, KafkaError, UnavailableError
from exactlog.core.model.ids import BrokerId, Offset, ProducerEpoch, ProducerId, TimestampMs, TopicPartition
from exactlog.core.record.batch_builder import NewRecord

ONGOING: Final = "Ongoing"
EMPTY: Final = "Empty"
PREPARE_COMMIT: Final = "PrepareCommit"
PREPARE_ABORT: Final = "PrepareAbort"

STATES: Final = (EMPTY, ONGOING, PREPARE_COMMIT, PREPARE_ABORT, "CompleteCommit", "CompleteAbort", "Dead")
"""The transaction states that a coordinator reports (KIP-664)."""

OPEN_STATES: Final = frozenset({ONGOING, PREPARE_COMMIT, PREPARE_ABORT, "PrepareEpochFence"})
"""The states in which a transaction may still block read_committed consumers."""

TRANSACTION_TIMEOUT_MS_DEFAULT: Final = 60_000
"""The default of Kafka's producer."""

TOO_LARGE: Final = frozenset({ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.RECORD_LIST_TOO_LARGE})
"""Codes that reject a batch whose records may be sent again in smaller batches."""

CAUSED_BY_ONE_RECORD: Final = TOO_LARGE | {ErrorCode.INVALID_RECORD, ErrorCode.INVALID_TIMESTAMP}
"""Codes that reject a whole batch, although all but one of its records may be valid."""


class ProducerFencedError(KafkaError, errors.FencedError):
    """Another producer took the transactional id, the transaction timed out, or the id expired.

    The open transaction is not committed. `TransactionalProducer.recover` handles a timeout or an expiry. After a
    takeover, only a new producer can take the id back, which fences the other one.
    """

    code = "fenced"

    def __init__(self, error_code: ErrorCode, message: str, *, hint: str = "") -> None:
        super().__init__(error_code, message, hint=hint)
        self.retryable = False


class SequenceConflictError(KafkaError):
    """A batch does not have the next sequence of its partition."""

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(ErrorCode.OUT_OF_ORDER_SEQUENCE_NUMBER, message, hint=hint)


class TransactionFailedError(ExactlogError):
    """A write in the transaction failed, so it cannot commit. Abort it and start again."""

    code = "transaction-failed"


class OutcomeUnknownError(UnavailableError, errors.OutcomeUnknownError):
    """A request was sent, and the broker may or may not have applied it.

    After `commit` or `abort`, repeating the same call is safe. After `produce`, sending the records again may
    duplicate them.

    Attributes:
        is_final: repeating `commit` cannot reveal the outcome, because the producer has been fenced since.
    """

    code = "outcome-unknown"

    def __init__(
        self, message: str, *, hint: str = "", kafka_error: ErrorCode | None = None, is_final: bool = False
    ) -> None:
        super().__init__(message, hint=hint)
        self.retryable = False
        self.kafka_error = kafka_error
        self.is_final = is_final


class TransactionStateError(ExactlogError):
    """The call is invalid now: no transaction is open, one is already open, or writes are in flight."""

    code = "transaction-state"


class SharedTransaction(msgspec.Struct, frozen=True):
    """Identifies an open transaction for other processes. It can be pickled or sent as JSON.

    Attributes:
        producer_epoch: used for this transaction only.
        transaction_version: the level of the feature `transaction.version` when the transaction began. From level 2,
            writing to a partition adds it to the transaction (KIP-890).
    """

    transactional_id: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    transaction_version: int

    @property
    def identity(self) -> ProducerIdentity:
        """The producer id and epoch for the transaction's batches."""
        return ProducerIdentity(self.producer_id, self.producer_epoch)


class TransactionListing(msgspec.Struct, frozen=True):
    """A summary of a transactional id. `state` is one of `STATES`."""

    transactional_id: str
    producer_id: ProducerId
    state: str
    coordinator_id: BrokerId


class TransactionDescription(msgspec.Struct, frozen=True):
    """The coordinator's view of a transactional id.

    Attributes:
        state: one of `STATES`.
        producer_id: the id of the current or next producer.
        producer_epoch: that producer's epoch.
        timeout_ms: how long a transaction may stay open.
        started_at_ms: when the transaction began; None if none has begun.
        partitions: the transaction's partitions that have no marker yet, sorted.
        coordinator: the coordinator's address.
    """

    transactional_id: str
    state: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    timeout_ms: int
    started_at_ms: TimestampMs | None
    partitions: tuple[TopicPartition, ...]
    coordinator: str

    @property
    def is_open(self) -> bool:
        """Whether the transaction may still block read_committed consumers."""
        return self.state in OPEN_STATES


class ActiveProducer(msgspec.Struct, frozen=True):
    """A partition's state for one producer.

    Attributes:
        last_sequence: the sequence of its last record; None if it has written none in this epoch.
        last_timestamp_ms: the timestamp of its last batch or marker.
        coordinator_epoch: the epoch of the coordinator that wrote its last marker; None before the first marker.
        txn_start_offset: the first offset of its open transaction, where read_committed consumers wait; None if no
            transaction is open.
    """

    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    last_sequence: int | None
    last_timestamp_ms: TimestampMs | None
    coordinator_epoch: int | None
    txn_start_offset: Offset | None


class TransactionAdmin(Protocol):
    """Administration of transactions (KIP-664)."""

    async def list_transactions(
        self,
        *,
        states: Collection[str] = (),
        producer_ids: Collection[int] = (),
        open_for_ms_min: int | None = None,
        id_pattern: str | None = None,
    ) -> tuple[TransactionListing, ...]:
        """Return the transactional ids of all coordinators, sorted by name.

        Args:
            states: keep only these states.
            producer_ids: keep only these producers.
            open_for_ms_min: keep only transactions that have been open for this long (KIP-994).
            id_pattern: keep only ids that match this RE2 regular expression (KIP-1152).

        Raises:
            UnsupportedError: the broker does not support a filter.
            KafkaError: INVALID_REQUEST for an unknown state, or INVALID_REGULAR_EXPRESSION.
        """

    async def describe_transaction(self, transactional_id: str) -> TransactionDescription:
        """Describe one transactional id. Raise `NotFoundError` if it does not exist."""

    async def describe_transactions(self, transactional_ids: Collection[str]) -> dict[str, TransactionDescription]:
        """Describe several transactional ids, omitting those that do not exist."""

    async def describe_producers(
        self, places: Collection[TopicPartition]
    ) -> dict[TopicPartition, tuple[ActiveProducer, ...]]:
        """Return each partition's producers, sorted by id. Raise `NotFoundError` for an unknown partition."""

    async def fence_producers(self, transactional_id: str, *, timeout_ms: int) -> ProducerIdentity:
        """Take over a transactional id, which aborts its transaction and fences its producer.

        The timeout applies to later transactions unless their producer sets its own.

        Raises:
            KafkaError: INVALID_TRANSACTION_TIMEOUT.
        """

    async def write_abort_marker(
        self, place: TopicPartition, *, producer_id: int, producer_epoch: int, coordinator_epoch: int
    ) -> None:
        """Abort a hanging transaction in one partition, bypassing the coordinator.

        Take the arguments from `ActiveProducer`. Pass 0 if it has no coordinator epoch.

        Raises:
            KafkaError: INVALID_PRODUCER_EPOCH or TRANSACTION_COORDINATOR_FENCED if an epoch is out of date.
        """


class TransactionPart(Protocol):
    """Writes in an open transaction. After a write fails, the transaction can only be aborted."""

    async def produce(
        self,
        topic: str,
        records: Sequence[NewRecord],
        *,
        partition: int | None = None,
        compression: Compression = Compression.NONE,
    ) -> tuple[ProducedRecord, ...]:
        """Append records and return their partitions and offsets, as `Producer.produce` does.

        If processes share the transaction, only one of them may write to each partition.

        Raises:
            ProducerFencedError: the producer no longer has the transactional id.
            TransactionFailedError: an earlier write failed.
            TransactionStateError: no transaction is open.
        """

    async def send_batch(self, place: TopicPartition, batch: Buffer) -> Offset | None:
        """Append a batch built with `build_batch`, and return its offset if the broker reports one.

        The batch must have the transaction's producer id and epoch, and sequences that start at 0 in each partition.
        Send one batch at a time per partition, and do not also call `produce` for it.

        Raises as `produce`. After a `TOO_LARGE` rejection the transaction remains usable, and the records may be sent
        again in smaller batches.
        """

    async def stable_offsets(self, group_id: str) -> dict[TopicPartition, CommittedOffset]:
        """Return a group's committed offsets, waiting until no transaction has pending ones (KIP-447)."""

    async def send_offsets(
        self,
        group_id: str,
        offsets: Mapping[TopicPartition, Offset],
        *,
        member_id: str = "",
        generation_id: int = -1,
        group_instance_id: str | None = None,
        metadata: str = "",
    ) -> None:
        """Add a group's offsets to the transaction. They take effect when it commits.

        With a member id and generation, the coordinator rejects a member that has left the group (KIP-447). The
        metadata is stored with each offset.

        Raises as `produce`, and `KafkaError` with ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID or FENCED_INSTANCE_ID.
        """


class TransactionalProducer(TransactionPart, Protocol):
    """The producer of a transactional id. It runs one transaction at a time.

    Leaving its context aborts an open transaction.
    """

    @property
    def identity(self) -> ProducerIdentity | None:
        """The producer id and epoch of the current or next transaction; None before `init`."""

    async def init(self) -> ProducerIdentity:
        """Take the transactional id, which aborts its open transaction and fences the previous producer.

        The first `begin` calls this implicitly.

        Raises:
            ProducerFencedError: this producer has been fenced.
            KafkaError: INVALID_TRANSACTION_TIMEOUT.
        """

    async def recover(self) -> bool:
        """Take the transactional id again after a `ProducerFencedError`, unless another producer has taken it.

        Returns:
            True if the id had expired or this producer's own transaction had timed out; a new transaction can begin.
            An expired id has no history, so another producer may have used it in between. False if it stays fenced.
        """

    async def begin(self) -> None:
        """Begin a transaction. Raise `TransactionStateError` if one is open, or `ProducerFencedError`."""

    async def begin_shared(self) -> SharedTransaction:
        """Begin a transaction that other processes can join with `Client.join_transaction`.

        Commit after all of them have finished, because later writes are fenced. A producer that is not used as a
        context manager leaves the transaction open when its process exits, and `Client.resume_transaction` can end it
        elsewhere.
        """

    async def commit(self) -> None:
        """Commit all writes of the transaction atomically.

        Raises:
            OutcomeUnknownError: it may be committed; call `commit` again. Every other error means that it is not.
            ProducerFencedError: the producer no longer has the transactional id.
            TransactionFailedError: a write failed; abort the transaction.
            TransactionStateError: no transaction is open, or writes are in flight.
        """

    async def abort(self) -> None:
        """Discard all writes of the transaction. Raises as `commit`."""

    def transaction(self) -> AbstractAsyncContextManager[Self]:
        """Return an async context manager that commits on success and aborts on an exception.

        If a cancellation or a failure leaves the transaction unfinished, the next block ends it first. Only after an
        `OutcomeUnknownError` must the caller call `commit` again.
        """

    async def __aenter__(self) -> Self: ...
    async def __aexit__(self, *exception: object) -> None: ...
