"""Decides how far a region's log may be trimmed."""

from collections.abc import Iterable
from enum import Enum

from msgspec import Struct

from exactlog.core.wal.limits import SNAPSHOT_ENTRIES_DUE
from exactlog.core.wal.region_meta import Pin, RegionMeta


class KeptBy(Enum):
    """What prevents a clean-up from deleting more."""

    NOTHING = "nothing"
    TABLE = "table"
    READER = "reader"


class Cleaning(Struct, frozen=True):
    """The plan for a clean-up.

    Attributes:
        keep_from: the first offset to keep.
        log_start: the log start before the clean-up.
        kept_by: why the remaining records are kept.
        pin: the oldest unmarked entry, even if a reader is further back.
    """

    keep_from: int
    log_start: int
    kept_by: KeptBy
    pin: Pin | None

    @property
    def delete_before(self) -> int | None:
        """The offset to delete below, or None if there is nothing to delete."""
        return self.keep_from if self.keep_from > self.log_start else None

    @property
    def deleted_count(self) -> int:
        """The number of offsets that the clean-up deletes."""
        return self.keep_from - self.log_start


def decide_cleaning(meta: RegionMeta, *, log_start: int, reader_offsets: Iterable[int] = ()) -> Cleaning:
    """Plan a clean-up that keeps every unmarked entry and everything that an open reader has yet to read.

    The plan never moves the log start backwards.
    """
    pin = meta.pin()
    keep_from, kept_by = meta.safe_delete_offset, KeptBy.NOTHING if pin is None else KeptBy.TABLE
    nearest_reader = min(reader_offsets, default=keep_from)
    if nearest_reader < keep_from:
        keep_from, kept_by = nearest_reader, KeptBy.READER
    return Cleaning(keep_from=max(keep_from, log_start), log_start=log_start, kept_by=kept_by, pin=pin)


def snapshot_is_due(*, replayed_since: int, marks_since: int, is_cleaning: bool) -> bool:
    """Return whether a clean-up must write a snapshot.

    It does so before any deletion, after new marks, and when recovery would replay too many entries.

    Args:
        replayed_since: the number of entries since the last snapshot.
        marks_since: the number of marks since the last snapshot.
        is_cleaning: whether records are about to be deleted.
    """
    return is_cleaning or marks_since > 0 or replayed_since >= SNAPSHOT_ENTRIES_DUE
