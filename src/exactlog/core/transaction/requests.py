"""The requests, results and effects of a transaction coordinator.

Error codes are those of the newest API versions. The handlers translate them for older versions.
"""

from msgspec import Struct

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch, ProducerId, TopicPartition


class InitRequest(Struct, frozen=True, kw_only=True):
    """Requests a producer id and epoch for a transactional id (InitProducerId)."""

    transactional_id: str
    timeout_ms: int
    producer_id: ProducerId = NO_PRODUCER_ID
    """The producer's current id if it wants the next epoch (KIP-360), or -1."""
    producer_epoch: ProducerEpoch = NO_PRODUCER_EPOCH


class InitOutcome(Struct, frozen=True, kw_only=True):
    """The producer id and epoch to write with. Both are -1 on error."""

    error_code: ErrorCode = ErrorCode.NONE
    producer_id: ProducerId = NO_PRODUCER_ID
    producer_epoch: ProducerEpoch = NO_PRODUCER_EPOCH


class AddPartitionsRequest(Struct, frozen=True, kw_only=True, gc=False):
    """Adds partitions to a transaction, beginning it if necessary (AddPartitionsToTxn; Produce from version 12)."""

    transactional_id: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    partitions: tuple[TopicPartition, ...]
    """Existing partitions. Pass the registry's own topic name objects, because they are kept in memory."""
    verify_only: bool = False
    """Only check that all of the partitions are already in the transaction."""
    responds_before_commit: bool = False
    """Whether the result may be delivered before its record is committed. The waiter must then wait for the commit."""
    transaction_version: int = 2
    """The client's transaction protocol version: 2 if Produce adds its own partitions (KIP-890)."""


class ErrorOutcome(Struct, frozen=True, gc=False):
    """A result that has only an error code."""

    error_code: ErrorCode = ErrorCode.NONE


class EndRequest(Struct, frozen=True, kw_only=True, gc=False):
    """Commits or aborts a transaction (EndTxn)."""

    transactional_id: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    is_commit: bool
    transaction_version: int
    """2 from EndTxn version 5 on, where every transaction has its own epoch (KIP-890). Otherwise 1."""


class EndOutcome(Struct, frozen=True, kw_only=True, gc=False):
    """The producer id and epoch of the next transaction. Both are -1 on error and in protocol version 1."""

    error_code: ErrorCode = ErrorCode.NONE
    producer_id: ProducerId = NO_PRODUCER_ID
    producer_epoch: ProducerEpoch = NO_PRODUCER_EPOCH


class WriteMarkers(Struct, frozen=True, kw_only=True, gc=False):
    """The effect of a decided outcome: write a marker to each of the partitions, of which there may be none.

    It is emitted with the outcome, and again by every load that finds the transaction prepared. The executor retries
    until all markers are committed, and then calls `TransactionShard.markers_written`. A deleted partition counts as
    written.
    """

    transactional_id: str
    """Empty for an orphan that belongs to no transactional id."""
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    """The epoch that the markers carry."""
    is_commit: bool
    coordinator_epoch: int
    partitions: tuple[TopicPartition, ...]
    transaction_version: int
    outcome_ms: int
    """The timestamp of every marker, however late it is written, so that a read as of a time sees all or none."""


class TransactionDescription(Struct, frozen=True, kw_only=True):
    """One transactional id, as ListTransactions and DescribeTransactions show it."""

    transactional_id: str
    state: str
    """Kafka's name of the state, such as `Ongoing`."""
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    timeout_ms: int
    start_time_ms: int
    """When the transaction began, or -1 if there is none."""
    last_update_ms: int
    partitions: tuple[TopicPartition, ...]
