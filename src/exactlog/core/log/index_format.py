"""The sparse indexes of a segment: `.index` maps offsets to positions, and `.timeindex` maps times to offsets.

    .index      8-byte rows     0  4  offset of a batch, relative to the segment's base offset
                                4  4  byte position of that batch in the segment

    .timeindex  12-byte rows    0  8  largest timestamp up to that offset, in milliseconds since 1970
                                8  4  relative offset of the record with that timestamp

Rows have Kafka's format, are big-endian, ascend, and are spaced by `index.interval.bytes`. When a segment is sealed,
each of its index files (including `.txnindex`) gets a 16-byte trailer that lets verification detect corruption. A
lookup needs only the row count.

    trailer     0  4  magic: "XIDX"
                4  2  version: 1
                6  2  row size, in bytes
                8  4  row count
                12 4  CRC-32C of the rows and of the trailer's first 12 bytes

See docs/formats/index_format.md.
"""

import struct
from array import array
from bisect import bisect_right
from collections.abc import Callable
from itertools import pairwise
from typing import Final, NamedTuple

import msgspec
from crc32c import crc32c

from exactlog.core.model.errors import DamageError, InvariantError

INDEX_ROW_SIZE: Final = 8
TIME_INDEX_ROW_SIZE: Final = 12
TRAILER_SIZE: Final = 16
RELATIVE_OFFSET_MAX: Final = 2**32 - 1
POSITION_MAX: Final = 2**32 - 1

_MAGIC: Final = b"XIDX"
_TRAILER_VERSION: Final = 1
_INDEX_ROW: Final = struct.Struct(">II")
_TIME_INDEX_ROW: Final = struct.Struct(">qI")
_TRAILER: Final = struct.Struct(">4sHHII")

ReadRow = Callable[[int], bytes]
"""Returns the bytes of a file's row n, counting from 0."""


class IndexRow(NamedTuple):
    """A batch's offset relative to the segment's base, and its byte position."""

    relative_offset: int
    position: int


class TimeIndexRow(NamedTuple):
    """The largest timestamp up to a record, and that record's offset relative to the segment's base."""

    timestamp: int
    relative_offset: int


class OffsetIndex:
    """An `.index` in memory, stored in arrays at 8 bytes per row."""

    __slots__ = ("_positions", "_relative_offsets")

    def __init__(self) -> None:
        self._relative_offsets = array("I")
        self._positions = array("I")

    def __len__(self) -> int:
        return len(self._positions)

    def __getitem__(self, row: int) -> IndexRow:
        return IndexRow(self._relative_offsets[row], self._positions[row])

    def append(self, *, relative_offset: int, position: int) -> None:
        """Add a row for the batch at `position`.

        Raises:
            InvariantError: the row does not ascend, or a value exceeds 32 bits because the segment was not rolled.
        """
        last = self[-1] if self else IndexRow(-1, -1)
        if not (
            last.relative_offset < relative_offset <= RELATIVE_OFFSET_MAX and last.position < position <= POSITION_MAX
        ):
            raise InvariantError(f"index row ({relative_offset}, {position}) cannot follow {tuple(last)}")
        self._relative_offsets.append(relative_offset)
        self._positions.append(position)

    def truncate(self, row_count: int) -> None:
        """Keep only the first `row_count` rows."""
        del self._relative_offsets[row_count:]
        del self._positions[row_count:]

    def floor(self, relative_offset: int) -> IndexRow | None:
        """Return the last row at or below the offset, where a scan should start. None means position 0."""
        row = bisect_right(self._relative_offsets, relative_offset) - 1
        return self[row] if row >= 0 else None

    def encode(self, *, first_row: int = 0) -> bytes:
        """Encode the rows starting at `first_row`."""
        return b"".join(
            map(_INDEX_ROW.pack, self._relative_offsets[first_row:], self._positions[first_row:], strict=False)
        )

    @classmethod
    def decode(cls, rows: bytes) -> OffsetIndex:
        """Decode rows that have no trailer.

        Raises:
            DamageError: the last row is truncated, or the rows do not ascend.
        """
        _check_whole_rows(rows, INDEX_ROW_SIZE)
        index = cls()
        for relative_offset, position in _INDEX_ROW.iter_unpack(rows):
            index._relative_offsets.append(relative_offset)
            index._positions.append(position)
        if not (_is_rising(index._relative_offsets) and _is_rising(index._positions)):
            raise DamageError("the rows of an offset index are not in ascending order")
        return index


class TimeIndex:
    """A `.timeindex` in memory, stored in arrays at 12 bytes per row."""

    __slots__ = ("_relative_offsets", "_timestamps")

    def __init__(self) -> None:
        self._timestamps = array("q")
        self._relative_offsets = array("I")

    def __len__(self) -> int:
        return len(self._timestamps)

    def __getitem__(self, row: int) -> TimeIndexRow:
        return TimeIndexRow(self._timestamps[row], self._relative_offsets[row])

    def append(self, *, timestamp: int, relative_offset: int) -> None:
        """Add a row stating that no record up to `relative_offset` has a larger timestamp.

        Raises:
            InvariantError: the timestamp or the offset does not ascend, or does not fit its field.
        """
        last = self[-1] if self else TimeIndexRow(-(2**63) - 1, -1)
        if not (last.timestamp < timestamp < 2**63 and last.relative_offset < relative_offset <= RELATIVE_OFFSET_MAX):
            raise InvariantError(f"time index row ({timestamp}, {relative_offset}) cannot follow {tuple(last)}")
        self._timestamps.append(timestamp)
        self._relative_offsets.append(relative_offset)

    def truncate(self, row_count: int) -> None:
        """Keep only the first `row_count` rows."""
        del self._timestamps[row_count:]
        del self._relative_offsets[row_count:]

    def floor(self, timestamp: int) -> TimeIndexRow | None:
        """Return the last row at or before the time, if any. No record up to its offset is newer."""
        row = bisect_right(self._timestamps, timestamp) - 1
        return self[row] if row >= 0 else None

    def encode(self, *, first_row: int = 0) -> bytes:
        """Encode the rows starting at `first_row`."""
        return b"".join(
            map(_TIME_INDEX_ROW.pack, self._timestamps[first_row:], self._relative_offsets[first_row:], strict=False)
        )

    @classmethod
    def decode(cls, rows: bytes) -> TimeIndex:
        """Decode rows that have no trailer.

        Raises:
            DamageError: the last row is truncated, or the rows do not ascend.
        """
        _check_whole_rows(rows, TIME_INDEX_ROW_SIZE)
        index = cls()
        for timestamp, relative_offset in _TIME_INDEX_ROW.iter_unpack(rows):
            index._timestamps.append(timestamp)
            index._relative_offsets.append(relative_offset)
        if not (_is_rising(index._timestamps) and _is_rising(index._relative_offsets)):
            raise DamageError("the rows of a time index are not in ascending order")
        return index


def floor_index_row(read_row: ReadRow, *, row_count: int, relative_offset: int) -> IndexRow | None:
    """Run `OffsetIndex.floor` as a binary search on a file."""
    below = count_rows(read_row, row_count=row_count, belongs=lambda row: _INDEX_ROW.unpack(row)[0] <= relative_offset)
    return IndexRow._make(_INDEX_ROW.unpack(read_row(below - 1))) if below else None


def floor_time_index_row(read_row: ReadRow, *, row_count: int, timestamp: int) -> TimeIndexRow | None:
    """Run `TimeIndex.floor` as a binary search on a file."""
    before = count_rows(read_row, row_count=row_count, belongs=lambda row: _TIME_INDEX_ROW.unpack(row)[0] <= timestamp)
    return TimeIndexRow._make(_TIME_INDEX_ROW.unpack(read_row(before - 1))) if before else None


def count_rows(read_row: ReadRow, *, row_count: int, belongs: Callable[[bytes], bool]) -> int:
    """Count the leading rows that satisfy `belongs`, by binary search. No later row may satisfy it."""
    low, high = 0, row_count
    while low < high:
        middle = (low + high) // 2
        if belongs(read_row(middle)):
            low = middle + 1
        else:
            high = middle
    return low


class IndexTrailer(msgspec.Struct, frozen=True, kw_only=True):
    """The trailer of a sealed index file."""

    row_size: int
    row_count: int
    crc: int


def encode_trailer(rows: bytes, *, row_size: int) -> bytes:
    """Encode the trailer to append to `rows` when the segment is sealed."""
    _check_whole_rows(rows, row_size)
    head = _TRAILER.pack(_MAGIC, _TRAILER_VERSION, row_size, len(rows) // row_size, 0)[:-4]
    return head + crc32c(head, crc32c(rows)).to_bytes(4, "big")


def decode_trailer(last_bytes: bytes, *, file_size: int, row_size: int) -> IndexTrailer | None:
    """Decode an index file's trailer, or return None if the file has no complete trailer.

    This gives the row count without reading or verifying the rows.

    Args:
        last_bytes: the last `TRAILER_SIZE` bytes of the file, or all of a shorter file.
        file_size: the size of the file in bytes.
        row_size: the row size of this kind of index in bytes.
    """
    if len(last_bytes) != TRAILER_SIZE:
        return None
    magic, version, stated_row_size, row_count, crc = _TRAILER.unpack(last_bytes)
    if (magic, version, stated_row_size) != (_MAGIC, _TRAILER_VERSION, row_size):
        return None
    if row_count * row_size + TRAILER_SIZE != file_size:
        return None
    return IndexTrailer(row_size=row_size, row_count=row_count, crc=crc)


def _check_whole_rows(rows: bytes, row_size: int) -> None:
    if len(rows) % row_size:
        raise DamageError(f"the index has {len(rows)} bytes, which is not a multiple of the row size {row_size}")


def _is_rising(numbers: array[int]) -> bool:
    return all(earlier < later for earlier, later in pairwise(numbers))
