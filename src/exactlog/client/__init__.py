"""Public API of the Kafka client. `connect` returns a client for a URL.

    async with connect("kafka://127.0.0.1:9092") as client:
        match await client.append("orders", 0, [NewRecord(b"paid")], expected_version=7, txn_id="order-17"):
            case Committed(version=version): ...
            case Conflicted(actual=actual): ...

Names are imported on first use.
"""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.client.adapters import ClientUrlError, connect
    from exactlog.client.ports import (
        EARLIEST,
        LATEST,
        AuthenticationError,
        Client,
        ClientSettings,
        ConsumedRecord,
        GroupConsumer,
        IsolationLevel,
        LogTruncatedError,
    )
    from exactlog.client.produced import ProducedRecord
    from exactlog.client.transactions import (
        OutcomeUnknownError,
        ProducerFencedError,
        TransactionalProducer,
        TransactionFailedError,
        TransactionStateError,
    )
    from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers
    from exactlog.core.model.errors import KafkaError, NotFoundError, UnavailableError, UnsupportedError
    from exactlog.core.model.ids import TopicPartition
    from exactlog.core.record.batch_builder import NewRecord
    from exactlog.core.record.record_format import Record

__all__ = [
    "EARLIEST",
    "LATEST",
    "AuthenticationError",
    "Client",
    "ClientSettings",
    "ClientUrlError",
    "Committed",
    "Conflicted",
    "ConsumedRecord",
    "GroupConsumer",
    "IsolationLevel",
    "KafkaError",
    "LogTruncatedError",
    "NewRecord",
    "NotFoundError",
    "OutcomeUnknownError",
    "PayloadDiffers",
    "ProducedRecord",
    "ProducerFencedError",
    "Record",
    "TopicPartition",
    "TransactionFailedError",
    "TransactionStateError",
    "TransactionalProducer",
    "UnavailableError",
    "UnsupportedError",
    "connect",
]

_NAMES_BY_MODULE = {
    "exactlog.client.adapters": ["ClientUrlError", "connect"],
    "exactlog.client.ports": [
        "EARLIEST",
        "LATEST",
        "AuthenticationError",
        "Client",
        "ClientSettings",
        "ConsumedRecord",
        "GroupConsumer",
        "IsolationLevel",
        "LogTruncatedError",
    ],
    "exactlog.client.produced": ["ProducedRecord"],
    "exactlog.client.transactions": [
        "OutcomeUnknownError",
        "ProducerFencedError",
        "TransactionFailedError",
        "TransactionStateError",
        "TransactionalProducer",
    ],
    "exactlog.core.deltalog.append_conditions": ["Committed", "Conflicted", "PayloadDiffers"],
    "exactlog.core.model.errors": ["KafkaError", "NotFoundError", "UnavailableError", "UnsupportedError"],
    "exactlog.core.model.ids": ["TopicPartition"],
    "exactlog.core.record.batch_builder": ["NewRecord"],
    "exactlog.core.record.record_format": ["Record"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
