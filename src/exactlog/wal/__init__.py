"""Public API of the write-ahead log (WAL) library, which stores its entries in any Kafka-compatible broker.

    async with Wal.open("embedded:./wal", namespace="ts") as wal:
        region = await wal.open_region(7, create=True)
        last = await region.write(3, [b"a", b"b"])
        async for entry in region.scan():
            ...
        await region.mark_deleted(3, last)

See docs/wal.md. Names are imported on first use.
"""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.core.model.errors import DataLossError, UnavailableError
    from exactlog.core.wal.bounds import Excluded, Included, Max, Min
    from exactlog.core.wal.errors import (
        ApplyFailedError,
        EmptyBatchError,
        EntryTooLargeError,
        InvalidBoundsError,
        MarkOutOfRangeError,
        RegionClosedError,
        RegionDataLostError,
        RegionFenced,
        RegionLogChangedError,
        RegionMetaLostError,
        RegionNotFoundError,
        RegionReadOnlyError,
        RegionTopicsError,
        RegionTrimmedError,
        SequenceConflictError,
        TableDroppedError,
        TableNotFoundError,
        UnreadableRecordError,
        WalError,
        WriteOutcomeUnknownError,
    )
    from exactlog.wal.blocking import SyncRegion, SyncWal
    from exactlog.wal.entries import CleanResult, RegionStats, ScanProgress, TableStats, WalEntry
    from exactlog.wal.memory_backend import MemoryBackend
    from exactlog.wal.ports import PayloadCodec, WalBackend
    from exactlog.wal.region import Region
    from exactlog.wal.wal import Wal

__all__ = [
    "ApplyFailedError",
    "CleanResult",
    "DataLossError",
    "EmptyBatchError",
    "EntryTooLargeError",
    "Excluded",
    "Included",
    "InvalidBoundsError",
    "MarkOutOfRangeError",
    "Max",
    "MemoryBackend",
    "Min",
    "PayloadCodec",
    "Region",
    "RegionClosedError",
    "RegionDataLostError",
    "RegionFenced",
    "RegionLogChangedError",
    "RegionMetaLostError",
    "RegionNotFoundError",
    "RegionReadOnlyError",
    "RegionStats",
    "RegionTopicsError",
    "RegionTrimmedError",
    "ScanProgress",
    "SequenceConflictError",
    "SyncRegion",
    "SyncWal",
    "TableDroppedError",
    "TableNotFoundError",
    "TableStats",
    "UnavailableError",
    "UnreadableRecordError",
    "Wal",
    "WalBackend",
    "WalEntry",
    "WalError",
    "WriteOutcomeUnknownError",
]

_NAMES_BY_MODULE = {
    "exactlog.core.model.errors": ["DataLossError", "UnavailableError"],
    "exactlog.core.wal.bounds": ["Excluded", "Included", "Max", "Min"],
    "exactlog.core.wal.errors": [
        "ApplyFailedError",
        "EmptyBatchError",
        "EntryTooLargeError",
        "InvalidBoundsError",
        "MarkOutOfRangeError",
        "RegionClosedError",
        "RegionDataLostError",
        "RegionFenced",
        "RegionLogChangedError",
        "RegionMetaLostError",
        "RegionNotFoundError",
        "RegionReadOnlyError",
        "RegionTopicsError",
        "RegionTrimmedError",
        "SequenceConflictError",
        "TableDroppedError",
        "TableNotFoundError",
        "UnreadableRecordError",
        "WalError",
        "WriteOutcomeUnknownError",
    ],
    "exactlog.wal.blocking": ["SyncRegion", "SyncWal"],
    "exactlog.wal.entries": ["CleanResult", "RegionStats", "ScanProgress", "TableStats", "WalEntry"],
    "exactlog.wal.memory_backend": ["MemoryBackend"],
    "exactlog.wal.ports": ["PayloadCodec", "WalBackend"],
    "exactlog.wal.region": ["Region"],
    "exactlog.wal.wal": ["Wal"],
}
__getattr__, __dir__ = lazy_exports(globals(), _NAMES_BY_MODULE)
