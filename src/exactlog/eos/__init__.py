"""Public API for exactly-once processing with confluent-kafka or aiokafka, on exactlog or Apache Kafka.

    async with transaction(producer, consumer) as txn:
        for record in await read(consumer):
            await txn.send("invoices", priced(record), key=record.key)

See docs/transactions.md. Only the library of the given producer is imported.
"""

from exactlog.eos.blocks import SyncTransaction, Transaction, transaction, transaction_sync
from exactlog.eos.errors import (
    AbortableError,
    FatalError,
    FencedError,
    OutcomeUnknownError,
    RebalancedError,
    RetriableError,
    TransactionError,
)

__all__ = [
    "AbortableError",
    "FatalError",
    "FencedError",
    "OutcomeUnknownError",
    "RebalancedError",
    "RetriableError",
    "SyncTransaction",
    "Transaction",
    "TransactionError",
    "transaction",
    "transaction_sync",
]
