"""The loops that visit every entry of a read or a recovery. mypyc compiles this module (see `exactlog.compiled`)."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import TYPE_CHECKING, Final, TypeVar, final

from exactlog.core.record.record_scan import IS_COMPILED
from exactlog.core.wal.log_entry_format import KEY, KEY_VERSION, LOG_NAMESPACE, VALUE_VERSION
from exactlog.core.wal.log_records import KeyedRecord, missing_entry_error, read_log_record

if TYPE_CHECKING:
    from mypy_extensions import i64

    from exactlog.core.wal.region_meta import RegionMeta

T = TypeVar("T")

_KEY_BYTES: Final[int] = KEY.size
_LOWEST_BYTE: Final = 24  # of the sequence in a key


def split_log_record(region: int, offset: int, key: bytes | None, value: bytes | None) -> tuple[int, int, bytes]:
    """Return the table, sequence and payload of a record. This is a faster `read_log_record`, with its errors."""
    if key is not None and value is not None and len(key) == _KEY_BYTES and len(value) and value[0] == VALUE_VERSION:
        sequence = _uint64(key, 17)
        if key[0] == LOG_NAMESPACE and _uint64(key, 1) == region and sequence and key[25] == KEY_VERSION:
            return _uint64(key, 9), sequence, value[1:]
    entry = read_log_record(region, offset=offset, key=key, value=value)
    return entry.table, entry.sequence, entry.payload


def for_each_run(
    records: Sequence[KeyedRecord], skipped: set[int], visit: Callable[[int, bytes | None, bytes | None, int], None]
) -> None:
    """Split records into runs, and call `visit(offset, key, value, count)` with the first record of each.

    `visit` must validate that record. If it is an entry, the rest of its run are the table's next entries, at the next
    offsets. A record at a skipped offset is a run of its own.
    """
    position = 0
    while position < len(records):
        first = records[position]
        count = _run_length(records, position, skipped)
        visit(first.offset, first.key, first.value, count)
        position += count


def _run_length(records: Sequence[KeyedRecord], start: int, skipped: set[int]) -> int:
    key = records[start].key
    offset = records[start].offset
    if key is None or len(key) != _KEY_BYTES or offset in skipped:
        return 1
    prefix = key[:_LOWEST_BYTE]
    lowest = key[_LOWEST_BYTE]
    count_max = len(records) - start
    for count in range(1, count_max):
        record = records[start + count]
        if record.offset != offset + count or (len(skipped) > 0 and offset + count in skipped):
            return count
        value = record.value
        if value is None or not _continues_run(record.key, value, prefix, lowest + count):
            return count
    return count_max


def _continues_run(key: bytes | None, value: bytes, prefix: bytes, lowest: int) -> bool:
    """Return whether a record is well-formed, and its key has this prefix and this lowest byte of the sequence.

    The keys of a run differ only in that byte, so they are not decoded. A carry ends the run, because no byte is 256.
    """
    if key is None or len(key) != _KEY_BYTES or not key.startswith(prefix):
        return False
    if key[_LOWEST_BYTE] != lowest or key[25] != KEY_VERSION:
        return False
    return len(value) > 0 and value[0] == VALUE_VERSION


def _uint64(key: bytes, start: i64) -> int:
    """Read a big-endian number. Compiled, the loop is much faster than a call that allocates its result."""
    if not IS_COMPILED or key[start] > 0x7F:  # such a number would overflow an `i64`
        return int.from_bytes(key[start : start + 8])
    number: i64 = 0
    for position in range(start, start + 8):
        number = number << 8 | key[position]
    return int(number)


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
        self._due = due
        self._first = first
        self._last_seen = dict.fromkeys(due, 0)
        self._region = meta.region
        self._tables = meta.tables
        self._skipped = meta.skipped_offsets
        self._table = -1  # of the last record
        self._is_in_run = False  # whether the record before it had that table too

    def entries(self, records: Sequence[KeyedRecord], build: Callable[[int, int, bytes, int], T]) -> Iterator[T]:
        """Yield `build(table, sequence, payload, offset)` for each wanted entry in the next records.

        Raises:
            UnreadableRecordError: a record is not an entry of this region, or an entry before it is missing.
        """
        for record in records:
            entry = self._entry_of(record, build)
            if entry is not None:
                yield entry

    def collect(
        self, records: Sequence[KeyedRecord], build: Callable[[int, int, bytes, int], T], found: list[T]
    ) -> None:
        """Append the results of `entries` to a list, which keeps the entries before an error.

        This is faster, because no mark can change meanwhile. So the successor of a wanted entry is wanted too.
        """
        position = 0
        while position < len(records):
            record = records[position]
            position += 1
            entry = self._entry_of(record, build)
            if entry is None:
                continue
            found.append(entry)
            if self._is_in_run and not self._skipped:
                position = self._collect_run(records, position, build, found)

    def _collect_run(
        self, records: Sequence[KeyedRecord], position: int, build: Callable[[int, int, bytes, int], T], found: list[T]
    ) -> int:
        """Append the successors of the entry before `position`, and return the position after them."""
        prefix = (records[position - 1].key or b"")[:_LOWEST_BYTE]
        table = self._table
        sequence = self._last_seen[table]
        count = len(records)
        while position < count:
            record = records[position]
            value = record.value
            if value is None or not _continues_run(record.key, value, prefix, (sequence & 0xFF) + 1):
                break
            sequence += 1
            position += 1
            found.append(build(table, sequence, value[1:], record.offset))
        self._last_seen[table] = sequence
        self.offset = records[position - 1].offset
        return position

    def _entry_of(self, record: KeyedRecord, build: Callable[[int, int, bytes, int], T]) -> T | None:
        offset = self.offset = record.offset
        if offset in self._skipped:
            return None
        table, sequence, payload = split_log_record(self._region, offset, record.key, record.value)
        self._is_in_run = table == self._table
        self._table = table
        last_seen = self._last_seen.get(table)
        if last_seen is None:
            return None
        if sequence <= last_seen:
            self.duplicate_count += 1
            self.last_duplicate_offset = offset
            return None
        if sequence > last_seen + 1:
            self._check_reached(table, sequence - 1, offset)
        self._last_seen[table] = sequence
        if sequence < self._tables[table].latest_mark_deleted:
            return None
        return build(table, sequence, payload, offset)

    def check_is_complete(self, end: int) -> None:
        """Raise `UnreadableRecordError` if a table lacks entries after the read has reached offset `end`."""
        for table, last in self._due.items():
            self._check_reached(table, last, end)

    def _check_reached(self, table: int, last: int, before: int) -> None:
        """Raise if the metadata has an entry up to `last` below offset `before` that the read did not find.

        The check is off while any offset is skipped, because the missing entry may be in a skipped record.
        """
        meta = self._meta.tables[table]
        expected = max(self._first, self._last_seen[table] + 1, meta.latest_mark_deleted)
        if expected <= last and not self._meta.skipped_offsets:
            offset = meta.seq_offset_mapping.offset_from(expected)
            if offset is not None and offset < before:
                raise missing_entry_error(self._meta.region, table=table, sequence=expected, offset=offset)
