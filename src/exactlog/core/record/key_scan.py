"""The loops of compaction that visit every record. `core.log.compaction` states the rules.

mypyc compiles this module like `record_scan`, whose notes apply here too. Each loop handles a limited number of records
and can be resumed, so that the cleaner's thread gives way to the event loop within a large batch.
"""

from hashlib import blake2b
from typing import TYPE_CHECKING, Final, final

from exactlog.core.codec.zigzag import encode_varint, encode_varlong
from exactlog.core.record.record_scan import RecordCursor

if TYPE_CHECKING:
    from mypy_extensions import i64

RECORDS_PER_STEP: Final = 256
_DIGEST_BYTES: Final = 47  # a shorter key stands for itself, and either fits into 80 bytes of memory


def _key_id(cursor: RecordCursor) -> bytes:
    key = cursor.content[cursor.key_start : cursor.key_start + cursor.key_length]
    return key if cursor.key_length < _DIGEST_BYTES else blake2b(key, digest_size=_DIGEST_BYTES).digest()


def collect_keys(cursor: RecordCursor, base_offset: int, newest: dict[bytes, int]) -> bool:
    """Store the offsets of the next records by key, and return whether the batch is finished. Raises as `advance`."""
    for _ in range(RECORDS_PER_STEP):
        if not cursor.advance():
            return True
        if cursor.key_length >= 0:
            newest[_key_id(cursor)] = base_offset + int(cursor.offset_delta)
    return False


@final
class RecordSelection:
    """Selects the records of a batch that no newer record replaces.

    Args:
        cursor: a cursor before the first record.
        newest: the result of `collect_keys`.
        tombstones_from: the tombstones below this offset have expired.

    Attributes:
        count: the number of selected records.
        has_tombstone: whether one of them is a tombstone.
        largest_delta: their largest timestamp delta.
        expired_end: the offset after the last tombstone that was left out because it has expired, or 0.
    """

    def __init__(self, cursor: RecordCursor, base_offset: int, newest: dict[bytes, int], tombstones_from: int) -> None:
        self.count: i64 = 0
        self.has_tombstone = False
        self.largest_delta: i64 = 0
        self.expired_end = 0
        self._cursor = cursor
        self._base_offset = base_offset
        self._newest = newest
        self._tombstones_from = tombstones_from
        # Consecutive selected records are copied together.
        self._runs: list[bytes] = []
        self._run_start: i64 = 0
        self._run_end: i64 = 0

    def scan(self) -> bool:
        """Examine the next records, and return whether the batch is finished. Raises as `advance`."""
        cursor = self._cursor
        for _ in range(RECORDS_PER_STEP):
            if not cursor.advance():
                return True
            offset = self._base_offset + int(cursor.offset_delta)
            if cursor.key_length < 0 or self._newest.get(_key_id(cursor), -1) > offset:
                continue
            if cursor.value_length < 0:
                if offset < self._tombstones_from:
                    self.expired_end = offset + 1
                    continue
                self.has_tombstone = True
            self._select()
        return False

    def content(self) -> bytes:
        """Return the selected records as they are stored."""
        return b"".join([*self._runs, self._cursor.content[self._run_start : self._run_end]])

    def _select(self) -> None:
        cursor = self._cursor
        if self.count == 0 or cursor.timestamp_delta > self.largest_delta:
            self.largest_delta = cursor.timestamp_delta
        self.count += 1
        if cursor.start != self._run_end:
            self._runs.append(cursor.content[self._run_start : self._run_end])
            self._run_start = cursor.start
        self._run_end = cursor.position


def shift_timestamps(cursor: RecordCursor, shift: int, parts: list[bytes]) -> bool:
    """Append the next records to `parts` with `shift` added to their timestamp deltas. Return whether that was all.

    Raises:
        ValueError: a delta no longer fits into 64 bits.
        DecodeError: as `advance`.
    """
    content = cursor.content
    for _ in range(RECORDS_PER_STEP):
        if not cursor.advance():
            return True
        delta = encode_varlong(int(cursor.timestamp_delta) + shift)
        parts.append(encode_varint(1 + len(delta) + int(cursor.position - cursor.timestamp_end)))
        parts.append(content[cursor.body : cursor.body + 1])  # the attributes
        parts.append(delta)
        parts.append(content[cursor.timestamp_end : cursor.position])
    return False
