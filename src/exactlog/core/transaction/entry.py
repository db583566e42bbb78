"""The coordinator's entry for one transactional id, and all changes to it.

Entries are immutable. Each function checks the state transition and returns a new entry.
"""

from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.model.errors import InvariantError
from exactlog.core.model.ids import NO_PRODUCER_EPOCH, NO_PRODUCER_ID, ProducerEpoch, ProducerId, TopicPartition
from exactlog.core.transaction.states import (
    COMPLETE_ABORT,
    COMPLETE_COMMIT,
    EMPTY,
    ONGOING,
    PREPARE_ABORT,
    PREPARE_COMMIT,
    PREPARE_EPOCH_FENCE,
    TRANSITIONS,
    TransactionState,
)

EPOCH_MAX: Final = ProducerEpoch(32_767)
"""Reserved for markers, so that a producer at the last usable epoch can still be fenced."""

LAST_USABLE_EPOCH: Final = ProducerEpoch(EPOCH_MAX - 1)
"""The highest epoch that a client gets. After it, the client gets a new producer id at epoch 0."""

FIRST_EPOCH: Final = ProducerEpoch(0)

NO_TIME: Final = -1

EPOCH_PER_TRANSACTION_VERSION: Final = 2
"""From this transaction version on, every transaction has its own epoch (KIP-890)."""


class TransactionEntry(Struct, frozen=True, kw_only=True, gc=False):
    """The state of one transactional id. The head and committed tables share entry objects."""

    transactional_id: str
    producer_id: ProducerId
    producer_epoch: ProducerEpoch
    previous_producer_id: ProducerId = NO_PRODUCER_ID
    """The producer id before the last change."""
    next_producer_id: ProducerId = NO_PRODUCER_ID
    """The producer id to switch to after the markers are written, if the current one's epochs are exhausted."""
    last_producer_epoch: ProducerEpoch = NO_PRODUCER_EPOCH
    """The previous epoch, if its owner may continue. A retry with it gets the same response again."""
    timeout_ms: int
    state: TransactionState
    partitions: tuple[TopicPartition, ...] = ()
    """Sorted and unique. Empty unless a transaction is ongoing or prepared."""
    start_time_ms: int = NO_TIME
    last_update_ms: int
    client_transaction_version: int = 0
    """The protocol version with which a transaction was last begun or ended."""

    @property
    def is_epoch_used_up(self) -> bool:
        """Whether no higher epoch can be given to a client."""
        return self.producer_epoch >= LAST_USABLE_EPOCH

    @property
    def has_epoch_per_transaction(self) -> bool:
        """Whether ending the last transaction bumped the epoch."""
        return self.client_transaction_version >= EPOCH_PER_TRANSACTION_VERSION

    @property
    def next_identity(self) -> tuple[ProducerId, ProducerEpoch]:
        """The producer id and epoch that apply once a prepared transaction is complete."""
        if self.next_producer_id != NO_PRODUCER_ID:
            return self.next_producer_id, FIRST_EPOCH
        return self.producer_id, self.producer_epoch

    def ends(self, partition: TopicPartition, producer_epoch: ProducerEpoch) -> bool:
        """Return whether this entry's markers will end the data that the producer wrote to a partition at this epoch.

        Data at a bumped marker epoch belongs to the next transaction, which can begin only after all markers are
        written.
        """
        if partition not in self.partitions or not self.state.is_open:
            return False
        if self.state is ONGOING:
            return producer_epoch == self.producer_epoch
        return producer_epoch < self.producer_epoch or not self.has_epoch_per_transaction


def check_transition(before: TransactionState, after: TransactionState) -> TransactionState:
    """Return `after` if the transition is legal.

    Raises:
        InvariantError: the transition is not in the table.
    """
    if after not in TRANSITIONS[before]:
        raise InvariantError(f"illegal transaction state transition from {before.kafka_name} to {after.kafka_name}")
    return after


def create(transactional_id: str, *, producer_id: ProducerId, timeout_ms: int, now_ms: int) -> TransactionEntry:
    """Return the entry of a new transactional id, at epoch 0."""
    return TransactionEntry(
        transactional_id=transactional_id,
        producer_id=producer_id,
        producer_epoch=FIRST_EPOCH,
        previous_producer_id=producer_id,  # Kafka writes the same value.
        timeout_ms=timeout_ms,
        state=EMPTY,
        last_update_ms=now_ms,
    )


def initialise(
    entry: TransactionEntry,
    *,
    producer_epoch: ProducerEpoch,
    last_producer_epoch: ProducerEpoch,
    timeout_ms: int,
    now_ms: int,
) -> TransactionEntry:
    """Return the entry after InitProducerId has granted this epoch."""
    is_repeated = producer_epoch == entry.producer_epoch  # A retry keeps the fields that identify further retries.
    return replace(
        entry,
        state=check_transition(entry.state, EMPTY),
        producer_epoch=producer_epoch,
        previous_producer_id=entry.previous_producer_id if is_repeated else entry.producer_id,
        last_producer_epoch=last_producer_epoch,
        timeout_ms=timeout_ms,
        start_time_ms=NO_TIME,
        last_update_ms=now_ms,
    )


def rotate(
    entry: TransactionEntry,
    *,
    producer_id: ProducerId,
    last_producer_epoch: ProducerEpoch,
    timeout_ms: int,
    now_ms: int,
) -> TransactionEntry:
    """Return the entry with a new producer id, because the old one's epochs are exhausted."""
    return replace(
        entry,
        state=check_transition(entry.state, EMPTY),
        previous_producer_id=entry.producer_id,
        producer_id=producer_id,
        producer_epoch=FIRST_EPOCH,
        last_producer_epoch=last_producer_epoch,
        timeout_ms=timeout_ms,
        start_time_ms=NO_TIME,
        last_update_ms=now_ms,
    )


def add(
    entry: TransactionEntry, partitions: tuple[TopicPartition, ...], *, transaction_version: int, now_ms: int
) -> TransactionEntry:
    """Return the entry of an ongoing transaction. `partitions` is its complete, sorted set of partitions."""
    return replace(
        entry,
        state=check_transition(entry.state, ONGOING),
        previous_producer_id=entry.producer_id,
        partitions=partitions,
        start_time_ms=entry.start_time_ms if entry.state is ONGOING else now_ms,
        last_update_ms=now_ms,
        client_transaction_version=transaction_version,
    )


def fence(entry: TransactionEntry, *, last_producer_epoch: ProducerEpoch) -> TransactionEntry:
    """Bump the epoch to fence an ongoing transaction's producer. `prepare` does not bump it again (KAFKA-19367)."""
    return replace(
        entry,
        state=check_transition(entry.state, PREPARE_EPOCH_FENCE),
        previous_producer_id=entry.producer_id,
        producer_epoch=_next_epoch(entry),
        last_producer_epoch=last_producer_epoch,
    )


def prepare(
    entry: TransactionEntry,
    *,
    is_commit: bool,
    transaction_version: int,
    next_producer_id: ProducerId = NO_PRODUCER_ID,
    partitions: tuple[TopicPartition, ...] | None = None,
    now_ms: int,
) -> TransactionEntry:
    """Return the entry with a decided outcome. The markers carry its epoch.

    Args:
        next_producer_id: the producer id to switch to, if the epochs are exhausted.
        partitions: where to write markers. None means the transaction's partitions.
    """
    is_fenced = entry.state is PREPARE_EPOCH_FENCE
    bumps = transaction_version >= EPOCH_PER_TRANSACTION_VERSION and not is_fenced
    has_begun = is_fenced or entry.state is ONGOING
    return replace(
        entry,
        state=check_transition(entry.state, PREPARE_COMMIT if is_commit else PREPARE_ABORT),
        previous_producer_id=entry.producer_id,
        producer_epoch=_next_epoch(entry) if bumps else entry.producer_epoch,
        last_producer_epoch=entry.producer_epoch if bumps else entry.last_producer_epoch,
        next_producer_id=next_producer_id,
        partitions=entry.partitions if partitions is None else partitions,
        start_time_ms=entry.start_time_ms if has_begun else now_ms,
        last_update_ms=now_ms,
        client_transaction_version=transaction_version,
    )


def complete(entry: TransactionEntry, *, now_ms: int) -> TransactionEntry:
    """Return the entry after all markers are written."""
    is_commit = entry.state is PREPARE_COMMIT
    producer_id, producer_epoch = entry.next_identity
    return replace(
        entry,
        state=check_transition(entry.state, COMPLETE_COMMIT if is_commit else COMPLETE_ABORT),
        previous_producer_id=entry.producer_id,
        producer_id=producer_id,
        producer_epoch=producer_epoch,
        next_producer_id=NO_PRODUCER_ID,
        partitions=(),
        last_update_ms=now_ms,
    )


def _next_epoch(entry: TransactionEntry) -> ProducerEpoch:
    return ProducerEpoch(entry.producer_epoch + 1) if entry.producer_epoch < EPOCH_MAX else EPOCH_MAX
