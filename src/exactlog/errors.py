"""Every public error of exactlog, and the base classes that its libraries share.

    try:
        region.write(3, entries)
    except exactlog.errors.OutcomeUnknownError:
        ...

`OutcomeUnknownError` and `FencedError` are the shared bases here. `exactlog.client` and `exactlog.eos` export narrower
subclasses under the same names. Each name is imported on first use, so only the errors of Spark jobs need Spark.
"""

from typing import TYPE_CHECKING

from exactlog.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from exactlog.backup.errors import (
        BackupConflictError,
        BackupUnavailableError,
        BackupUrlError,
        DirectoryNotEmptyError,
    )
    from exactlog.client.adapters import ClientUrlError
    from exactlog.client.blocking_loop import ForkedError
    from exactlog.client.ports import AuthenticationError, LogTruncatedError
    from exactlog.client.registry import RegistryError, RegistryUnavailableError
    from exactlog.client.transactions import ProducerFencedError, TransactionFailedError, TransactionStateError
    from exactlog.core.journal.conflict import Conflict
    from exactlog.core.journal.errors import (
        CursorMismatch,
        EventIdReused,
        Fenced,
        ForkedJournalError,
        HeadLost,
        JournalDeleted,
        JournalError,
        JournalInputError,
        NotYetReplicated,
        ProjectionFailed,
        Repartitioned,
        Retriable,
        SnapshotMissing,
        StoreMismatch,
        UnreadableEventError,
        UnreplicatedRecordsLost,
    )
    from exactlog.core.model.errors import (
        AmbiguousTimeError,
        ConfigError,
        DamageError,
        DataLossError,
        DecodeError,
        DirectoryLockedError,
        EncodeError,
        ExactlogError,
        FencedError,
        KafkaError,
        LogChangedError,
        NotFoundError,
        OffsetOutOfRangeError,
        OutcomeUnknownError,
        UnavailableError,
        UnsafeDiskError,
        UnsupportedError,
        VersionExpiredError,
        VersionUnknownError,
    )
    from exactlog.core.wal.errors import (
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
    from exactlog.eos.errors import (
        AbortableError,
        FatalError,
        RebalancedError,
        RecordFailedError,
        RetriableError,
        TransactionError,
    )
    from exactlog.journal.stores.errors import (
        DriverMissingError,
        NewerSchemaError,
        StoreAccessError,
        StoreRejectedError,
        StoreSchemaError,
        StoreUrlError,
    )
    from exactlog.log.errors import (
        InvalidArgumentError,
        PartitionClosedError,
        PartitionStoppedError,
        ReadOnlyError,
        TransactionEndedError,
    )
    from exactlog.pipeline.errors import InvalidOptionError
    from exactlog.pipeline.event_journal.checkpoint import OtherQueryError
    from exactlog.pipeline.event_journal.tasks import OtherReplicatorError
    from exactlog.pipeline.export.delta.log import DeltaError
    from exactlog.pipeline.export.iceberg.catalog import IcebergError
    from exactlog.pipeline.export.plan import LogReplacedError, RecordsLostError
    from exactlog.pipeline.export.table.events import ChangeNotAppliedError
    from exactlog.pipeline.export.table.files import FilesMissingError
    from exactlog.pipeline.export.table.rules import TableRuleError
    from exactlog.pipeline.export.table.target import (
        ExportConflictError,
        KeyOrderUnknownError,
        SchemaDiffersError,
        TargetError,
        TargetRestoredError,
    )
    from exactlog.pipeline.locations import StorageError
    from exactlog.pipeline.read.stream_offsets import OtherLogError
    from exactlog.pipeline.write.batch_record import InputChangedError, TargetChangedError, TwoQueriesError
    from exactlog.schemas.values.value_types import UnsupportedSchemaError
    from exactlog.testing.broker import BrokerNotRunningError
    from exactlog.testing.loop_thread import StalledError, StandsStillError

__all__ = [
    "AbortableError",
    "AmbiguousTimeError",
    "AuthenticationError",
    "BackupConflictError",
    "BackupUnavailableError",
    "BackupUrlError",
    "BrokerNotRunningError",
    "ChangeNotAppliedError",
    "ClientUrlError",
    "ConfigError",
    "Conflict",
    "CursorMismatch",
    "DamageError",
    "DataLossError",
    "DecodeError",
    "DeltaError",
    "DirectoryLockedError",
    "DirectoryNotEmptyError",
    "DriverMissingError",
    "EmptyBatchError",
    "EncodeError",
    "EntryTooLargeError",
    "EventIdReused",
    "ExactlogError",
    "ExportConflictError",
    "FatalError",
    "Fenced",
    "FencedError",
    "FilesMissingError",
    "ForkedError",
    "ForkedJournalError",
    "HeadLost",
    "IcebergError",
    "InputChangedError",
    "InvalidArgumentError",
    "InvalidBoundsError",
    "InvalidOptionError",
    "JournalDeleted",
    "JournalError",
    "JournalInputError",
    "KafkaError",
    "KeyOrderUnknownError",
    "LogChangedError",
    "LogReplacedError",
    "LogTruncatedError",
    "MarkOutOfRangeError",
    "NewerSchemaError",
    "NotFoundError",
    "NotYetReplicated",
    "OffsetOutOfRangeError",
    "OtherLogError",
    "OtherQueryError",
    "OtherReplicatorError",
    "OutcomeUnknownError",
    "PartitionClosedError",
    "PartitionStoppedError",
    "ProducerFencedError",
    "ProjectionFailed",
    "ReadOnlyError",
    "RebalancedError",
    "RecordFailedError",
    "RecordsLostError",
    "RegionClosedError",
    "RegionDataLostError",
    "RegionFenced",
    "RegionLogChangedError",
    "RegionMetaLostError",
    "RegionNotFoundError",
    "RegionReadOnlyError",
    "RegionTopicsError",
    "RegionTrimmedError",
    "RegistryError",
    "RegistryUnavailableError",
    "Repartitioned",
    "Retriable",
    "RetriableError",
    "SchemaDiffersError",
    "SequenceConflictError",
    "SnapshotMissing",
    "StalledError",
    "StandsStillError",
    "StorageError",
    "StoreAccessError",
    "StoreMismatch",
    "StoreRejectedError",
    "StoreSchemaError",
    "StoreUrlError",
    "TableDroppedError",
    "TableNotFoundError",
    "TableRuleError",
    "TargetChangedError",
    "TargetError",
    "TargetRestoredError",
    "TransactionEndedError",
    "TransactionError",
    "TransactionFailedError",
    "TransactionStateError",
    "TwoQueriesError",
    "UnavailableError",
    "UnreadableEventError",
    "UnreadableRecordError",
    "UnreplicatedRecordsLost",
    "UnsafeDiskError",
    "UnsupportedError",
    "UnsupportedSchemaError",
    "VersionExpiredError",
    "VersionUnknownError",
    "WalError",
    "WriteOutcomeUnknownError",
]

__getattr__, __dir__ = lazy_exports()
