"""The loops that visit every entry of a read or a recovery. mypyc compiles this module (see `exactlog.compiled`)."""

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, final

from exactlog.core.record.record_scan import IS_COMPILED
from exactlog.core.wal.entry_runs import KEY_BYTES, as_run
from exactlog.core.wal.log_entry_format import KEY_VERSION, LOG_NAMESPACE, VALUE_VERSION
from exactlog.core.wal.log_records import KeyedRecord, missing_entry_error, read_log_record

if TYPE_CHECKING:
    from mypy_extensions import i64

    from exactlog.core.wal.region_meta import RegionMeta
    from exactlog.core.wal.table_meta import TableMeta


def split_log_record(region: int, offset: int, key: bytes | None, value: bytes | None) -> tuple[int, int, bytes]:
    """Return the table, sequence and payload of a record. This is a faster `read_log_record`, with its errors."""
    if key is not None and value is not None and len(key) == KEY_BYTES and len(value) and value[0] == VALUE_VERSION:
        sequence = _uint64(key, 17)
        if key[0] == LOG_NAMESPACE and _uint64(key, 1) == region and sequence and key[25] == KEY_VERSION:
            return _uint64(key, 9), sequence, value[1:]
    entry = read_log_record(region, offset=offset, key=key, value=value)
    return entry.table, entry.sequence, entry.payload


def _uint64(key: bytes, start: i64) -> int:
    """Read a big-endian number. Compiled, the loop is much faster than a call that allocates its result."""
    if not IS_COMPILED or key[start] > 0x7F:  # such a number would overflow an `i64`
        return int.from_bytes(key[start : start + 8])
    number: i64 = 0
    for position in range(start, start + 8):
        number = number << 8 | key[position]
    return int(number)


@final
class _TableScan:
    """The last sequence that a read has seen of a table, and the last one that it must reach."""

    def __init__(self, meta: TableMeta, due: int) -> None:
        self.meta = meta
        self.due = due
        self.last_seen = 0


@final
class EntryScan:
    """One read of a data topic. It drops marked entries and duplicates, and detects missing entries.

    The compiled form accepts only `int` for a number, so callers must convert others, such as NumPy's.

    Args:
        meta: the region's metadata. A mark takes effect even if it is set during the read.
        due: the wanted tables, each with the last sequence that it must reach.
        offset: the offset at which the read starts.
        first: the lowest sequence that the reader wants.

    Attributes:
        offset: the offset of the record that was read last.
        duplicate_count: the number of entries whose sequence had already occurred.
        last_duplicate_offset: the offset of the last such entry, or None.
    """

    def __init__(self, meta: RegionMeta, due: dict[int, int], *, offset: int, first: int = 0) -> None:
        self.offset = offset
        self.duplicate_count = 0
        self.last_duplicate_offset: int | None = None
        self._meta = meta
        self._first = first
        self._tables = {table: _TableScan(meta.tables[table], last) for table, last in due.items()}
        self._region = meta.region
        self._skipped = meta.skipped_offsets

    def entries[T](self, records: Sequence[KeyedRecord], build: Callable[[int, int, bytes, int], T]) -> Iterator[T]:
        """Yield `build(table, sequence, payload, offset)` for each wanted entry in the next records or runs.

        A run must not contain a skipped offset.

        Raises:
            UnreadableRecordError: a record is not an entry of this region, or an entry before it is missing.
        """
        for record in records:
            run = as_run(record)
            offset = self.offset = run.offset
            if offset in self._skipped:
                continue
            table, sequence, payload = split_log_record(self._region, offset, run.key, run.value)
            scan = self._tables.get(table)
            if scan is None:
                self.offset += len(run.successors)
                continue
            if self._accept(scan, sequence):
                yield build(table, sequence, payload, offset)
            for payload in run.successors:
                sequence += 1
                self.offset += 1
                if self._accept(scan, sequence):
                    yield build(table, sequence, payload, self.offset)

    def _accept(self, scan: _TableScan, sequence: int) -> bool:
        """Count the entry at `offset` as seen, and return whether it is neither a duplicate nor marked."""
        if sequence <= scan.last_seen:
            self.duplicate_count += 1
            self.last_duplicate_offset = self.offset
            return False
        if sequence > scan.last_seen + 1:
            self._check_reached(scan, sequence - 1, self.offset)
        scan.last_seen = sequence
        return sequence >= scan.meta.latest_mark_deleted

    def check_is_complete(self, end: int) -> None:
        """Raise `UnreadableRecordError` if a table lacks entries after the read has reached offset `end`."""
        for scan in self._tables.values():
            self._check_reached(scan, scan.due, end)

    def _check_reached(self, scan: _TableScan, last: int, before: int) -> None:
        """Raise if the metadata has an entry up to `last` below offset `before` that the read did not find.

        The check is off while any offset is skipped, because the missing entry may be in a skipped record.
        """
        meta = scan.meta
        expected = max(self._first, scan.last_seen + 1, meta.latest_mark_deleted)
        if expected <= last and not self._meta.skipped_offsets:
            offset = meta.seq_offset_mapping.offset_from(expected)
            if offset is not None and offset < before:
                raise missing_entry_error(self._region, table=meta.table, sequence=expected, offset=offset)
