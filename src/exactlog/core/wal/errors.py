"""The errors of the WAL library."""

from exactlog.core.model.errors import DataLossError, ExactlogError, FencedError, LogChangedError, OutcomeUnknownError


class WalError(ExactlogError):
    """The base class of WAL errors. An attribute is None if it does not apply.

    Attributes:
        region: the region id.
        table: the table id.
        sequence: the sequence of an entry or mark.
        offset: an offset in the data topic, or in the meta topic if the message says so.
    """

    code = "wal-failed"

    def __init__(
        self,
        message: str,
        *,
        region: int | None = None,
        table: int | None = None,
        sequence: int | None = None,
        offset: int | None = None,
        hint: str = "",
    ) -> None:
        super().__init__(message, hint=hint)
        self.region = region
        self.table = table
        self.sequence = sequence
        self.offset = offset


class ApplyFailedError(WalError):
    """A write is stored but not applied, because its `apply` function or an earlier one raised the `__cause__`."""

    code = "apply-failed"


class EmptyBatchError(WalError):
    """A write has no entries."""

    code = "empty-batch"


class EntryTooLargeError(WalError):
    """An entry exceeds the size limit."""

    code = "entry-too-large"


class SequenceConflictError(WalError):
    """The table's last sequence differs from `expected_last`. Nothing was written."""

    code = "sequence-conflict"


class RegionNotFoundError(WalError):
    """The namespace has no such region."""

    code = "not-found"


class TableNotFoundError(WalError):
    """The table has never been written to."""

    code = "not-found"


class TableDroppedError(WalError):
    """The table was dropped, so it rejects writes."""

    code = "table-dropped"


class MarkOutOfRangeError(WalError):
    """A mark is past the last entry or below the current mark."""

    code = "mark-out-of-range"


class InvalidBoundsError(WalError):
    """A read's start is above its end, or a bound is outside the possible sequences."""

    code = "invalid-bounds"


class UnreadableRecordError(WalError):
    """A record in the region's topics is corrupt or was written by another application."""

    code = "damage"


class RegionMetaLostError(WalError, DataLossError):
    """All snapshots were deleted from the meta topic."""

    code = "region-meta-lost"


class RegionDataLostError(WalError, DataLossError):
    """Unmarked entries were deleted from the data topic, or the flushed data lacks marked ones.

    Attributes:
        lost: each table's inclusive range of sequences that are known to be lost.
        first_offset: the first offset that should exist.
        log_start: the first offset that does exist.
    """

    code = "region-data-lost"

    def __init__(
        self,
        message: str,
        *,
        region: int,
        lost: dict[int, tuple[int, int]],
        first_offset: int,
        log_start: int,
        hint: str = "",
    ) -> None:
        super().__init__(message, region=region, offset=first_offset, hint=hint)
        self.lost = lost
        self.first_offset = first_offset
        self.log_start = log_start


class RegionLogChangedError(RegionDataLostError, LogChangedError):
    """The data topic was recreated, truncated or restored, so it may lack records that the region had written."""


class RegionTopicsError(WalError, LogChangedError):
    """A region's topic has several partitions, or was recreated while the region was open."""

    code = "region-topics"


class RegionTrimmedError(WalError, DataLossError):
    """Entries were deleted before a read reached them. Opening the region again shows whether its owner did that."""

    code = "region-trimmed"
    retryable = True


class RegionFenced(WalError, FencedError):  # noqa: N818  a public name
    """Another owner has opened the region, so this one can no longer write."""

    code = "fenced"


class RegionClosedError(WalError):
    """The region or the WAL is closed."""

    code = "region-closed"


class RegionReadOnlyError(WalError):
    """The region was opened read-only."""

    code = "region-read-only"


class WriteOutcomeUnknownError(WalError, OutcomeUnknownError):
    """The write may or may not be committed. The region resolves this before its next write."""

    code = "outcome-unknown"
