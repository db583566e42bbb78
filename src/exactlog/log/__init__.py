"""The public API for using a partition as an ACID table, without a broker.

    with open_partition("data/topic=orders-part=0") as orders:
        match orders.append([b"paid"], expected_version=7, txn_id="order-17"):
            case Committed(version=version): ...
            case Conflicted(actual=actual): ...
        for record in orders.read(0, as_of_version=7): ...

See docs/tables.md.
"""

from exactlog.core.codec.compression import Compression
from exactlog.core.deltalog.append_conditions import Committed, Conflicted, PayloadDiffers, Superseded
from exactlog.core.deltalog.table_state import TableSnapshot
from exactlog.core.model.errors import (
    AmbiguousTimeError,
    DamageError,
    DirectoryLockedError,
    NotFoundError,
    OffsetOutOfRangeError,
    UnsupportedError,
    VersionExpiredError,
    VersionUnknownError,
)
from exactlog.core.record.batch_builder import NewRecord
from exactlog.core.record.record_format import Record
from exactlog.log.compaction import CompactedPartition, compact_topics
from exactlog.log.delta_store import DeltaStore
from exactlog.log.errors import (
    InvalidArgumentError,
    PartitionClosedError,
    PartitionStoppedError,
    ReadOnlyError,
    TransactionEndedError,
)
from exactlog.log.partition import Partition, Transaction, open_partition

__all__ = [
    "AmbiguousTimeError",
    "Committed",
    "CompactedPartition",
    "Compression",
    "Conflicted",
    "DamageError",
    "DeltaStore",
    "DirectoryLockedError",
    "InvalidArgumentError",
    "NewRecord",
    "NotFoundError",
    "OffsetOutOfRangeError",
    "Partition",
    "PartitionClosedError",
    "PartitionStoppedError",
    "PayloadDiffers",
    "ReadOnlyError",
    "Record",
    "Superseded",
    "TableSnapshot",
    "Transaction",
    "TransactionEndedError",
    "UnsupportedError",
    "VersionExpiredError",
    "VersionUnknownError",
    "compact_topics",
    "open_partition",
]
