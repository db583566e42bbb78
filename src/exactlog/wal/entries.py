"""Result types of a region: entries, scan progress, statistics and clean-up results."""

from collections.abc import Callable

from msgspec import Struct

from exactlog.core.wal.cleaning import KeptBy
from exactlog.core.wal.region_meta import Pin


class WalEntry[Payload](Struct, frozen=True):
    """An entry of a table.

    Attributes:
        sequence: its number within the table, starting at 1.
        offset: its offset in the region's data topic.
    """

    table: int
    sequence: int
    payload: Payload
    offset: int


class ScanProgress(Struct, frozen=True):
    """The progress of a scan.

    Attributes:
        offset: the next offset to read.
        end: the exclusive end offset.
        entry_count: the number of entries returned so far.
        duplicate_count: the number of records skipped because their sequence had already occurred.
        last_duplicate_offset: the offset of the last such record.
    """

    offset: int
    end: int
    entry_count: int
    duplicate_count: int
    last_duplicate_offset: int | None


OnProgress = Callable[[ScanProgress], None]


class TableStats(Struct, frozen=True):
    """The state of one table.

    Attributes:
        last_sequence: the sequence of its last entry.
        marked_up_to: entries up to and including this sequence may be deleted.
        kept_count: the number of unmarked entries.
        first_offset: the offset of the first unmarked entry, or None.
        is_dropped: whether the table rejects new entries.
    """

    table: int
    last_sequence: int
    marked_up_to: int
    kept_count: int
    first_offset: int | None
    is_dropped: bool


class RegionStats(Struct, frozen=True):
    """The state of a region, including what prevents its log from being trimmed.

    Attributes:
        tables: sorted by id.
        log_start: the first offset of the data topic.
        end: the offset after its last record.
        pin: the oldest unmarked entry, or None if all entries are marked.
        pinned_offsets: the number of offsets from the pin to the end.
        reader_offsets: the positions of open reads and scans.
        replay_count: the number of entries since the last snapshot, which recovery would read.
        findings: warnings from opening the region.
    """

    region: int
    tables: tuple[TableStats, ...]
    log_start: int
    end: int
    pin: Pin | None
    pinned_offsets: int
    reader_offsets: tuple[int, ...]
    replay_count: int
    findings: tuple[str, ...]


class CleanResult(Struct, frozen=True):
    """The result of a clean-up.

    Attributes:
        deleted_before: records below this offset were deleted; None if there was nothing to delete.
        log_start: the first remaining offset.
        kept_by: why the remaining records were kept.
        pin: the oldest unmarked entry.
        has_snapshot: whether a snapshot was written.
    """

    region: int
    deleted_before: int | None
    log_start: int
    kept_by: KeptBy
    pin: Pin | None
    has_snapshot: bool
