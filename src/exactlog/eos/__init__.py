"""Public API for exactly-once processing with confluent-kafka or aiokafka, on exactlog or Apache Kafka.

    def bill(order, transaction):
        transaction.send("invoices", priced(order.value()), key=order.key())

    Processor("127.0.0.1:9092", group="billing", topics=["orders"], handle=bill).run()

`transaction` and `transaction_sync` are for a loop of your own. See docs/transactions.md. `Outbox` publishes the
changes of a SQL database; see docs/outbox.md. A client library is imported only when it is used.
"""

from exactlog.core.model.errors import ConfigError, DataLossError, LogChangedError
from exactlog.eos.blocks import SyncTransaction, Transaction, transaction, transaction_sync
from exactlog.eos.errors import (
    AbortableError,
    FatalError,
    FencedError,
    InputLostError,
    OutcomeUnknownError,
    RebalancedError,
    RecordFailedError,
    RetriableError,
    TransactionError,
)
from exactlog.eos.outbox.outbox import Outbox
from exactlog.eos.outbox.relay import Relay
from exactlog.eos.outbox.tables import OutboxBacklog, RejectedRow
from exactlog.eos.processing.batch import ProcessorTransaction
from exactlog.eos.processing.processor import Processor
from exactlog.eos.runtime.status import ProcessorStatus
from exactlog.sql.errors import StoreAccessError, StoreRejectedError

__all__ = [
    "AbortableError",
    "ConfigError",
    "DataLossError",
    "FatalError",
    "FencedError",
    "InputLostError",
    "LogChangedError",
    "Outbox",
    "OutboxBacklog",
    "OutcomeUnknownError",
    "Processor",
    "ProcessorStatus",
    "ProcessorTransaction",
    "RebalancedError",
    "RecordFailedError",
    "RejectedRow",
    "Relay",
    "RetriableError",
    "StoreAccessError",
    "StoreRejectedError",
    "SyncTransaction",
    "Transaction",
    "TransactionError",
    "transaction",
    "transaction_sync",
]
