"""Decodes records of a data topic as entries, and filters out marked and duplicate ones."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct

from exactlog.core.model.errors import DecodeError
from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.core.wal.log_entry_format import (
    KEY,
    KEY_VERSION,
    LOG_NAMESPACE,
    VALUE_VERSION,
    decode_log_key,
    decode_log_value,
)

_KEY_BYTES: Final = KEY.size
_unpack_key: Final = KEY.unpack


class LogEntry(Struct, frozen=True, gc=False):
    """An entry with its payload still encoded."""

    table: int
    sequence: int
    payload: bytes
    offset: int


def read_log_record(region: int, *, offset: int, key: bytes | None, value: bytes | None) -> LogEntry:
    """Decode a record. Raise `UnreadableRecordError` if it is not an entry of this region."""
    try:
        if key is None or value is None:
            raise DecodeError(f"it has no {'key' if key is None else 'value'}")
        found = decode_log_key(key)
        if found.region != region:
            raise DecodeError(f"it belongs to region {found.region}")
        if not found.sequence:
            raise DecodeError(f"table {found.table}: it has sequence 0, and sequences begin at 1")
        return LogEntry(found.table, found.sequence, decode_log_value(value), offset)
    except DecodeError as error:
        raise UnreadableRecordError(
            f"region {region}: the record at offset {offset} is not an entry of this region: {error}",
            region=region,
            offset=offset,
            hint=f"check for other producers on the topic, or skip the record with skip_offsets=[{offset}]",
        ) from error


def split_log_record(region: int, offset: int, key: bytes | None, value: bytes | None) -> tuple[int, int, bytes]:
    """Return the table, sequence and payload of a record. This is a faster `read_log_record`, with its errors."""
    if key is not None and len(key) == _KEY_BYTES and value and value[0] == VALUE_VERSION:
        namespace, found_region, table, sequence, version = _unpack_key(key)
        if namespace == LOG_NAMESPACE and found_region == region and sequence and version == KEY_VERSION:
            return table, sequence, value[1:]
    entry = read_log_record(region, offset=offset, key=key, value=value)
    return entry.table, entry.sequence, entry.payload


def missing_entry_error(region: int, *, table: int, sequence: int, offset: int) -> UnreadableRecordError:
    """Return the error for an entry that corruption has hidden from its recorded offset."""
    return UnreadableRecordError(
        f"region {region}, table {table}: entry {sequence} was written at offset {offset}, but is missing",
        region=region,
        table=table,
        sequence=sequence,
        offset=offset,
        hint="restore the topic from a backup, or continue without the entry: open the region with "
        f"skip_offsets=[{offset}]",
    )


class LiveEntries:
    """Filters a stream of entries, dropping marked entries and duplicates.

    Attributes:
        last_seen: the highest sequence so far of each table.
        duplicate_count: the number of entries whose sequence had already occurred.
        last_duplicate_offset: the offset of the last such entry, or None.
    """

    def __init__(self, mark_of: Callable[[int], int], *, first: int = 0) -> None:
        """Take a function that returns a table's current mark, and the lowest sequence that the reader wants."""
        self._first = first
        self._mark_of = mark_of
        self.last_seen: dict[int, int] = {}
        self.duplicate_count = 0
        self.last_duplicate_offset: int | None = None

    def expected(self, table: int) -> int:
        """Return the next sequence that the reader should get for a table."""
        return max(self._first, self.last_seen.get(table, 0) + 1, self._mark_of(table))

    def sees(self, table: int, sequence: int, offset: int) -> bool:
        """Record the next entry of the stream, and return whether the reader gets it."""
        if sequence <= self.last_seen.get(table, 0):
            self.duplicate_count += 1
            self.last_duplicate_offset = offset
            return False
        self.last_seen[table] = sequence
        return sequence >= self._mark_of(table)
