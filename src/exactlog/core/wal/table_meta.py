"""A region's metadata for one table."""

from exactlog.core.wal.errors import MarkOutOfRangeError, TableDroppedError
from exactlog.core.wal.sequence_offsets import SequenceOffsets

FIRST_SEQUENCE = 1


class TableMeta:
    """A table's metadata. The same `replay` methods update it during operation and during recovery.

    Attributes:
        next_seq_num: the sequence of the next entry, starting at 1.
        latest_mark_deleted: entries below this sequence may be deleted.
        current_high_watermark: the offset after the table's last entry.
        seq_offset_mapping: the offset of every unmarked entry.
        is_dropped: the table rejects writes. Its metadata is kept, so that late writes are recognized.
        lost_from: the first sequence of an accepted loss that ends at the mark, or 0.
    """

    __slots__ = (
        "current_high_watermark",
        "is_dropped",
        "latest_mark_deleted",
        "lost_from",
        "next_seq_num",
        "seq_offset_mapping",
        "table",
    )

    def __init__(
        self,
        table: int,
        *,
        next_seq_num: int = FIRST_SEQUENCE,
        latest_mark_deleted: int = FIRST_SEQUENCE,
        current_high_watermark: int = 0,
        seq_offset_mapping: SequenceOffsets | None = None,
        is_dropped: bool = False,
        lost_from: int = 0,
    ) -> None:
        self.table = table
        self.next_seq_num = next_seq_num
        self.latest_mark_deleted = latest_mark_deleted
        self.current_high_watermark = current_high_watermark
        self.seq_offset_mapping = SequenceOffsets() if seq_offset_mapping is None else seq_offset_mapping
        self.is_dropped = is_dropped
        self.lost_from = lost_from

    @property
    def last_flushed(self) -> int:
        """The last sequence that the storage engine must have elsewhere, or 0."""
        return (self.lost_from or self.latest_mark_deleted) - 1

    @property
    def last_sequence(self) -> int:
        """The sequence of the last entry, or 0 if there has been none."""
        return self.next_seq_num - 1

    @property
    def is_flushed(self) -> bool:
        """Whether all entries are marked, so that the table does not block a clean-up."""
        return self.latest_mark_deleted >= self.next_seq_num

    @property
    def safe_delete_offset(self) -> int | None:
        """The offset of the first unmarked entry, or None if all are marked."""
        return None if self.is_flushed else self.seq_offset_mapping.offset_from(self.latest_mark_deleted)

    def replay(self, sequence: int, offset: int, count: int = 1) -> None:
        """Record a run of `count` entries from this offset on. A repeated sequence changes only the high watermark."""
        # This avoids `max`, because its calls slow the recovery of tables that alternate with each entry.
        end = sequence + count
        first_unmarked = sequence if sequence > self.latest_mark_deleted else self.latest_mark_deleted  # noqa: FURB136
        if self.is_dropped:  # its append began before the drop
            self.replay_mark(end)
        elif first_unmarked < end:
            self.seq_offset_mapping.remember(first_unmarked, offset + first_unmarked - sequence, end - first_unmarked)
        if end > self.next_seq_num:  # noqa: PLR1730
            self.next_seq_num = end
        if offset + count > self.current_high_watermark:  # noqa: PLR1730
            self.current_high_watermark = offset + count

    def replay_mark(self, mark: int) -> None:
        """Allow entries below `mark` to be deleted. A mark below the current one is ignored."""
        if mark > self.latest_mark_deleted:
            self.latest_mark_deleted = mark
            self.lost_from = 0
        self.seq_offset_mapping.forget_below(self.latest_mark_deleted)

    def replay_loss(self, first: int, last: int) -> None:
        """Give up a range of sequences that reaches the mark. The next sequence stays."""
        lost_from = min(first, self.last_flushed + 1)
        self.replay_mark(last + 1)
        self.lost_from = lost_from

    def decide_mark(self, up_to: int, *, region: int) -> int:
        """Return the mark that covers all sequences up to and including `up_to`.

        Raises:
            MarkOutOfRangeError: that sequence has not been written, or a live table's mark is higher.
        """
        mark = up_to + 1
        where = {"region": region, "table": self.table, "sequence": up_to}
        if mark > self.next_seq_num:
            raise MarkOutOfRangeError(
                f"region {region}, table {self.table}: cannot mark up to {up_to}; the last entry is "
                f"{self.last_sequence}",
                **where,
                hint=f"mark up to {self.last_sequence} or less",
            )
        if mark < self.latest_mark_deleted and not self.is_dropped:  # a drop can overtake a flush
            raise MarkOutOfRangeError(
                f"region {region}, table {self.table}: cannot mark up to {up_to}; entries up to "
                f"{self.latest_mark_deleted - 1} are already marked",
                **where,
                hint="a mark cannot move backwards, because marked entries may already be deleted",
            )
        return mark

    def check_is_live(self, *, region: int) -> None:
        """Raise `TableDroppedError` if the table was dropped."""
        if self.is_dropped:
            raise self.dropped_error(region=region)

    def dropped_error(self, *, region: int) -> TableDroppedError:
        """Return the error for using a dropped table."""
        return TableDroppedError(
            f"region {region}, table {self.table} was dropped",
            region=region,
            table=self.table,
            hint="use a new id for a recreated table",
        )
