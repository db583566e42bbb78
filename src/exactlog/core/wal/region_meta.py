"""A region's metadata, computed as a fold over its entries.

    meta = fold(snapshot, entries from `recovery_start(snapshot)` on)

The result is the same wherever the snapshot was taken, however the entries are batched, and if entries are replayed
twice.
"""

from collections.abc import Mapping

from msgspec import Struct

from exactlog.core.log.positions import LogChange, PartitionHistory, ReadPosition, check_position
from exactlog.core.wal.errors import TableNotFoundError
from exactlog.core.wal.limits import SNAPSHOT_RUNS_MAX
from exactlog.core.wal.region_snapshot_format import RegionSnapshot, TableSnapshot
from exactlog.core.wal.sequence_offsets import Run, SequenceOffsets
from exactlog.core.wal.table_meta import FIRST_SEQUENCE, TableMeta


class Pin(Struct, frozen=True):
    """A region's oldest unmarked entry. Nothing from its offset on can be deleted."""

    table: int
    sequence: int
    offset: int


class RegionMeta:
    """A region's metadata. The same `replay` methods update it during operation and during recovery.

    Attributes:
        tables: all tables by id, including dropped ones.
        high_watermark: the offset after the last processed record of the data topic.
        skipped_offsets: the offsets of unreadable records that an operator has chosen to skip.
        topic_id: the id of the data topic, or None if it is unknown.
    """

    def __init__(self, region: int) -> None:
        self.region = region
        self.tables: dict[int, TableMeta] = {}
        self.high_watermark = 0
        self.skipped_offsets: set[int] = set()
        self.topic_id: str | None = None

    @classmethod
    def of_snapshot(cls, region: int, snapshot: RegionSnapshot) -> RegionMeta:
        """Restore the metadata from a snapshot. Raise `ValueError` if a table's runs are out of order."""
        meta = cls(region)
        meta.tables = {table.table: _table_of(table) for table in snapshot.tables}
        for table in snapshot.tables:
            if table.is_dropped:  # release 0.5.0 could leave its last write unmarked
                meta.replay_drop(table.table)
        meta.skipped_offsets = set(snapshot.skipped_offsets)
        meta.topic_id = snapshot.topic_id
        meta.high_watermark = (
            snapshot.high_watermark
            if snapshot.high_watermark is not None
            else max((table.current_high_watermark for table in snapshot.tables), default=0)
        )
        return meta

    # --- queries ---------------------------------------------------------------------------------------------

    def table(self, table: int) -> TableMeta:
        """Return a table, or raise `TableNotFoundError`."""
        found = self.tables.get(table)
        if found is None:
            raise TableNotFoundError(
                f"region {self.region} has no table {table}",
                region=self.region,
                table=table,
                hint="check the table id; a table is created by its first write",
            )
        return found

    def pin(self) -> Pin | None:
        """Return the oldest unmarked entry, or None if every table is flushed."""
        pins = (
            Pin(table.table, table.latest_mark_deleted, offset)
            for table in self.tables.values()
            if (offset := table.safe_delete_offset) is not None
        )
        return min(pins, key=lambda pin: (pin.offset, pin.table), default=None)

    @property
    def safe_delete_offset(self) -> int:
        """The offset below which everything may be deleted: the pin, or else the high watermark."""
        pin = self.pin()
        return self.high_watermark if pin is None else pin.offset

    def lacking(self, last_sequences: Mapping[int, int]) -> dict[int, tuple[int, int]]:
        """Return the inclusive range of sequences that each table has not reached, of those up to the given one."""
        firsts = {table: self.tables.get(table, TableMeta(table)).next_seq_num for table in last_sequences}
        return {table: (firsts[table], last) for table, last in last_sequences.items() if firsts[table] <= last}

    def marked_beyond(self, flushed: Mapping[int, int]) -> dict[int, tuple[int, int]]:
        """Return the inclusive range of marked sequences after each stated one. Dropped tables are left out."""
        return {
            table: (flushed[table] + 1, meta.latest_mark_deleted - 1)
            for table, meta in self.tables.items()
            if table in flushed and flushed[table] < meta.last_flushed and not meta.is_dropped
        }

    def check_log(self, history: PartitionHistory, offset: int, *, log_start: int) -> LogChange | None:
        """Check an offset of this region against its data topic.

        The position needs no epoch, because a restore rolls the snapshots back together with the entries.
        """
        is_after_entry = any(table.current_high_watermark == offset > 0 for table in self.tables.values())
        return check_position(
            ReadPosition(offset, self.topic_id),
            history,
            readable_from=log_start,
            is_at_marker=is_after_entry,  # A commit marker follows every write.
            needs_tombstones=False,  # Each entry has its own key, so the region writes no tombstones.
        )

    def snapshot(self, *, runs_max: int = SNAPSHOT_RUNS_MAX) -> RegionSnapshot:
        """Return a snapshot. Above `runs_max` runs, use HoraeDB's smaller form, from which recovery reads more."""
        is_whole = sum(table.seq_offset_mapping.run_count for table in self.tables.values()) <= runs_max
        return RegionSnapshot(
            tables=tuple(_snapshot_of(self.tables[table], is_whole=is_whole) for table in sorted(self.tables)),
            high_watermark=self.high_watermark if is_whole else None,
            skipped_offsets=tuple(sorted(self.skipped_offsets)),
            topic_id=self.topic_id,
        )

    # --- updates ---------------------------------------------------------------------------------------------

    def replay(self, table: int, sequence: int, offset: int, count: int = 1) -> None:
        """Record a run: `count` entries of one table, with consecutive sequences at consecutive offsets."""
        (self.tables.get(table) or self.tables.setdefault(table, TableMeta(table))).replay(sequence, offset, count)
        if offset + count > self.high_watermark:  # noqa: PLR1730  faster than `max`
            self.high_watermark = offset + count

    def replay_skip(self, offset: int) -> None:
        """Record that the record at this offset is skipped."""
        self.skipped_offsets.add(offset)
        self.high_watermark = max(self.high_watermark, offset + 1)

    def replay_mark(self, table: int, mark: int) -> None:
        """Allow a table's entries below `mark` to be deleted."""
        self.table(table).replay_mark(mark)

    def replay_drop(self, table: int) -> None:
        """Drop a table, and allow all of its entries to be deleted. It need not have any."""
        found = self.tables.setdefault(table, TableMeta(table))
        found.replay_mark(found.next_seq_num)
        found.is_dropped = True

    def replay_trim(self, log_start: int) -> None:
        """Discard the skipped offsets below the new log start."""
        self.skipped_offsets = {offset for offset in self.skipped_offsets if offset >= log_start}

    def forget_offsets(self, *, keeps_skips: bool) -> None:
        """Discard the offsets of a log that was recreated or truncated. The sequences and the marks stay."""
        self.high_watermark = 0
        for table in self.tables.values():
            table.current_high_watermark = 0
            table.seq_offset_mapping = SequenceOffsets()
        if not keeps_skips:
            self.skipped_offsets = set()

    def replay_flushed(self, table: int, sequence: int) -> None:
        """Continue a table after a sequence that is stored elsewhere, but that the log has lost."""
        found = self.tables.setdefault(table, TableMeta(table))
        found.next_seq_num = max(found.next_seq_num, sequence + 1)
        found.replay_mark(sequence + 1)

    def replay_loss(self, lost: Mapping[int, tuple[int, int]]) -> None:
        """Move the marks past lost entries, after an operator has accepted the loss."""
        for table, (first, last) in lost.items():
            if first <= self.table(table).latest_mark_deleted:
                self.table(table).replay_loss(first, last)


def recovery_start(snapshot: RegionSnapshot | None) -> int | None:
    """Return the first offset that recovery must read, or None for the log start.

    A full snapshot has every sequence's offset, so recovery continues at its high watermark. HoraeDB's form has one
    offset per table, so recovery rereads all unmarked entries.
    """
    if snapshot is None:
        return None
    if snapshot.high_watermark is not None:
        return snapshot.high_watermark
    return min(
        (table.safe_delete_offset for table in snapshot.tables if table.safe_delete_offset is not None), default=None
    )


def known_losses(meta: RegionMeta, *, log_start: int) -> dict[int, tuple[int, int]]:
    """Return each table's inclusive range of unmarked sequences that were stored below the log start."""
    lost: dict[int, tuple[int, int]] = {}
    for table in meta.tables.values():
        safe = table.safe_delete_offset
        if safe is not None and safe < log_start:
            first_left = table.seq_offset_mapping.first_sequence_from(log_start)
            lost[table.table] = (table.latest_mark_deleted, (first_left or table.next_seq_num) - 1)
    return lost


def _table_of(snapshot: TableSnapshot) -> TableMeta:
    runs = snapshot.runs
    if runs is None:
        safe = snapshot.safe_delete_offset
        runs = () if safe is None else (Run(max(snapshot.latest_mark_deleted, FIRST_SEQUENCE), safe, 1),)
    return TableMeta(
        snapshot.table,
        next_seq_num=max(snapshot.next_seq_num, FIRST_SEQUENCE),
        latest_mark_deleted=max(snapshot.latest_mark_deleted, FIRST_SEQUENCE),
        current_high_watermark=snapshot.current_high_watermark,
        seq_offset_mapping=SequenceOffsets.of_runs(runs),
        is_dropped=snapshot.is_dropped,
        lost_from=snapshot.lost_from,
    )


def _snapshot_of(table: TableMeta, *, is_whole: bool) -> TableSnapshot:
    return TableSnapshot(
        table=table.table,
        next_seq_num=table.next_seq_num,
        latest_mark_deleted=table.latest_mark_deleted,
        current_high_watermark=table.current_high_watermark,
        safe_delete_offset=table.safe_delete_offset,
        runs=table.seq_offset_mapping.runs() if is_whole else None,
        is_dropped=table.is_dropped,
        lost_from=table.lost_from,
    )
