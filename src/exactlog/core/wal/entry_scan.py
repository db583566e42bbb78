"""The loop that visits every entry of a read. mypyc compiles this module (see `exactlog.compiled`)."""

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


def split_log_record(region: int, offset: int, key: bytes | None, value: bytes | None) -> tuple[int, int, bytes]:
    """Return the table, sequence and payload of a record. This is a faster `read_log_record`, with its errors."""
    if key is not None and value is not None and len(key) == _KEY_BYTES and len(value) and value[0] == VALUE_VERSION:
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

    def entries(self, records: Sequence[KeyedRecord], build: Callable[[int, int, bytes, int], T]) -> Iterator[T]:
        """Yield `build(table, sequence, payload, offset)` for each wanted entry in the next records.

        Raises:
            UnreadableRecordError: a record is not an entry of this region, or an entry before it is missing.
        """
        region, tables, skipped = self._meta.region, self._meta.tables, self._meta.skipped_offsets
        for record in records:
            offset = self.offset = record.offset
            if offset in skipped:
                continue
            table, sequence, payload = split_log_record(region, offset, record.key, record.value)
            last_seen = self._last_seen.get(table)
            if last_seen is None:
                continue
            if sequence <= last_seen:
                self.duplicate_count += 1
                self.last_duplicate_offset = offset
                continue
            if sequence > last_seen + 1:
                self._check_reached(table, sequence - 1, offset)
            self._last_seen[table] = sequence
            if sequence >= tables[table].latest_mark_deleted:
                yield build(table, sequence, payload, offset)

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
