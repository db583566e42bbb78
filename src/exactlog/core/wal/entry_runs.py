"""Converts between a table's consecutive entries and their records. mypyc compiles this module.

A write stores a table's entries next to each other, so their keys differ only in the sequence. A reader therefore
decodes and validates only the first key of such a *run*, and compares the bytes of the others with it.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, final

from exactlog.core.record.record_encoding import Headers, add_record
from exactlog.core.record.record_scan import RecordCursor
from exactlog.core.wal.log_entry_format import KEY, KEY_VERSION, LOG_NAMESPACE, VALUE_VERSION

if TYPE_CHECKING:
    from mypy_extensions import i64

    from exactlog.core.wal.log_records import KeyedRecord

KEY_BYTES: Final = 26
_LOWEST_BYTE: Final = 24  # of the sequence in a key
_KEY_ENDS: Final = [bytes([lowest, KEY_VERSION]) for lowest in range(256)]
_VALUE_PREFIX: Final = bytes([VALUE_VERSION])
_NO_HEADERS: Final[Headers] = ()


def encode_entries(region: int, table: int, first: int, payloads: Sequence[bytes]) -> list[tuple[bytes, bytes]]:
    """Return the key and value of each of a table's entries, with sequences from `first` on."""
    keys = _keys(region, table, first, len(payloads))
    return [(keys[index], _VALUE_PREFIX + payloads[index]) for index in range(len(keys))]


def add_run(  # noqa: PLR0917 - positional arguments are the fastest to pass
    parts: list[bytes], offset_delta: int, region: int, table: int, first: int, payloads: tuple[bytes, ...]
) -> None:
    """Pass the keys and values of `encode_entries` to `add_record`, without building a record for each."""
    keys = _keys(region, table, first, len(payloads))
    for index in range(len(keys)):
        add_record(parts, offset_delta + index, 0, keys[index], _VALUE_PREFIX + payloads[index], _NO_HEADERS)


def _keys(region: int, table: int, first: int, count: int) -> list[bytes]:
    keys: list[bytes] = []
    prefix = b""
    for sequence in range(first, first + count):
        lowest = sequence & 0xFF
        if lowest == 0 or sequence == first:
            prefix = KEY.pack(LOG_NAMESPACE, region, table, sequence, KEY_VERSION)[:_LOWEST_BYTE]
        keys.append(prefix + _KEY_ENDS[lowest])
    return keys


@final
class EntryRun:
    """A record that is not validated yet, and the payloads of the records that continue it.

    If the record is an entry, then `successors` are its table's next entries, at the next offsets.
    """

    def __init__(self, offset: int, key: bytes | None, value: bytes | None) -> None:
        self.offset = offset
        self.key = key
        self.value = value
        self.successors: list[bytes] = []


def decode_runs(cursor: RecordCursor, base_offset: int, _timestamp: int, _append_time_ms: int | None) -> list[EntryRun]:
    """Decode a batch. This is a `BatchDecoder`, and raises as `RecordCursor.advance`."""
    runs: list[EntryRun] = []
    has_record = cursor.advance()
    while has_record:
        run = EntryRun(base_offset + int(cursor.offset_delta), cursor.key(), cursor.value())
        runs.append(run)
        has_record = _take_successors(cursor, run.successors)
    return runs


def _take_successors(cursor: RecordCursor, payloads: list[bytes]) -> bool:
    """Advance past the records that continue the current one, and return whether another record follows them."""
    if cursor.key_length != KEY_BYTES or cursor.index + 1 == cursor.count:
        return cursor.advance()
    content, first_key = cursor.content, cursor.key_start
    prefix = content[first_key : first_key + _LOWEST_BYTE]
    lowest: i64 = content[first_key + _LOWEST_BYTE]
    offset_delta = cursor.offset_delta
    while cursor.advance():
        lowest += 1
        offset_delta += 1
        value = cursor.value_start
        if cursor.offset_delta != offset_delta or cursor.key_length != KEY_BYTES or cursor.value_length < 1:
            return True
        if content[value] != VALUE_VERSION or not _has_key(content, cursor.key_start, prefix, lowest):
            return True
        payloads.append(content[value + 1 : value + cursor.value_length])
    return False


def _has_key(content: bytes, start: i64, prefix: bytes, lowest: i64) -> bool:
    """Return whether the key at `start` has this prefix, and this lowest byte of the sequence.

    The keys of a run differ only in that byte. A carry ends the run, because no byte is 256.
    """
    if content[start + _LOWEST_BYTE] != lowest or content[start + KEY_BYTES - 1] != KEY_VERSION:
        return False
    return content[start : start + _LOWEST_BYTE] == prefix


def join_runs(records: Sequence[KeyedRecord]) -> list[EntryRun]:
    """Extend each run by those that continue it. Lone writes need this, because each has its own batch."""
    joined: list[EntryRun] = []
    for record in records:
        run = as_run(record)
        if not joined or not _extend(joined[-1], run):
            joined.append(run)
    return joined


def _extend(run: EntryRun, later: EntryRun) -> bool:
    first_key, key, value = run.key, later.key, later.value
    count: i64 = 1 + len(run.successors)
    if first_key is None or key is None or len(first_key) != KEY_BYTES or len(key) != KEY_BYTES:
        return False
    if later.offset != run.offset + int(count) or not value or value[0] != VALUE_VERSION:
        return False
    if not _has_key(key, 0, first_key[:_LOWEST_BYTE], count + first_key[_LOWEST_BYTE]):
        return False
    run.successors.append(value[1:])
    run.successors += later.successors
    return True


def as_run(record: KeyedRecord) -> EntryRun:
    """Return a run as it is, and any other record as a run without successors."""
    found: object = record
    return found if isinstance(found, EntryRun) else EntryRun(record.offset, record.key, record.value)


def offset_after(records: Sequence[KeyedRecord]) -> int:
    """Return the offset at which a read continues after these records or runs."""
    last = as_run(records[-1])
    return last.offset + len(last.successors) + 1
