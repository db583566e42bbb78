"""The limits and settings of a transaction coordinator."""

from msgspec import Struct

from exactlog.core.model.limits import (
    OPEN_TRANSACTION_PARTITIONS_MAX,
    OPEN_TRANSACTIONS_MAX,
    TRANSACTIONAL_IDS_MAX,
)


class TransactionLimits(Struct, frozen=True, kw_only=True):
    """Kafka's transaction settings with Kafka's defaults, and the settings of the timeout check."""

    transaction_version: int = 2
    """The protocol version of coordinator-initiated aborts (`transaction.version`). Clients choose their own."""
    timeout_ms_min: int = 1_000
    """A shorter timeout is raised to this value."""
    timeout_ms_max: int = 900_000
    """A longer timeout is rejected with INVALID_TRANSACTION_TIMEOUT."""
    clamps_timeout: bool = False
    """Whether an out-of-range timeout is clamped instead of rejected (`timeout_policy=clamp`)."""
    check_interval_ms: int = 10_000
    """The interval of the timeout check, and so the longest delay before a timed-out transaction is aborted."""
    write_abort_markers: bool = True
    """Whether the timeout check aborts transactions.

    An abort always writes markers, because its records would otherwise stay undecided. If this is off, a timed-out
    transaction stays open until its producer ends it, another producer takes over, or an operator aborts it. Its data
    stays invisible, and read_committed consumers wait for it.
    """
    fence_on_timeout: bool = True
    """Whether the producer of a timed-out transaction is fenced permanently, as in Kafka.

    The epoch is bumped either way. Otherwise the producer, unaware of the abort, could commit the rest of its
    transaction without the beginning. If this is off, and always from transaction version 2 on, the producer can
    recover by calling InitProducerId with its id and epoch (KIP-360).
    """
    id_expiration_ms: int = 7 * 24 * 60 * 60 * 1_000
    """A transactional id that is idle for this long is deleted. Its requests then get INVALID_PRODUCER_ID_MAPPING."""
    partitions_per_transaction_max: int = 10_000
    """Further partitions are rejected with TRANSACTION_ABORTABLE. The transaction can still end without them."""
    open_transactions_max: int = OPEN_TRANSACTIONS_MAX
    """Further transactions get the retriable error CONCURRENT_TRANSACTIONS."""
    open_partitions_max: int = OPEN_TRANSACTION_PARTITIONS_MAX
    """The total for all open transactions. Further partitions get CONCURRENT_TRANSACTIONS."""
    transactional_ids_max: int = TRANSACTIONAL_IDS_MAX
    """A further id replaces the longest idle one. If all have open transactions, it gets CONCURRENT_TRANSACTIONS."""
