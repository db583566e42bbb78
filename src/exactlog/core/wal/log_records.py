"""Decodes records of a data topic as entries."""

from typing import Protocol

from msgspec import Struct

from exactlog.core.model.errors import DecodeError
from exactlog.core.model.restore_advice import REPAIR_FROM_BACKUP
from exactlog.core.wal.errors import UnreadableRecordError
from exactlog.core.wal.log_entry_format import decode_log_key, decode_log_value


class KeyedRecord(Protocol):
    """The fields of a record that hold an entry."""

    @property
    def offset(self) -> int: ...
    @property
    def key(self) -> bytes | None: ...
    @property
    def value(self) -> bytes | None: ...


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


def missing_entry_error(region: int, *, table: int, sequence: int, offset: int) -> UnreadableRecordError:
    """Return the error for an entry that corruption has hidden from its recorded offset."""
    return UnreadableRecordError(
        f"region {region}, table {table}: entry {sequence} was written at offset {offset}, but is missing",
        region=region,
        table=table,
        sequence=sequence,
        offset=offset,
        hint=f"{REPAIR_FROM_BACKUP}; or continue without the entry: open the region with skip_offsets=[{offset}]",
    )
