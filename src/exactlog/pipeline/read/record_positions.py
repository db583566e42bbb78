"""Locates the fields of thousands of records at a time, with NumPy.

One Python loop finds where each record ends, and everything else is vectorized. This takes about a quarter of a
microsecond for each record, against several microseconds in `decode_records`. Keys and values are located but not
copied.

For a malformed or unusual record (a ten-byte varint) this module raises `SlowPathNeeded`. The caller then falls back to
`decode_records`, which returns the same values or a precise error.
"""

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

import msgspec

if TYPE_CHECKING:
    import numpy as np
    import numpy.typing as npt

    type Int64s = npt.NDArray[np.int64]
    type Bytes = npt.NDArray[np.uint8]

_INT32_BITS: Final = 32
_VARINT_SHIFT_MAX: Final = 28  # The fifth byte.
_VARLONG_SHIFT_MAX: Final = 56  # The ninth byte. A tenth is left to the slow path.
_RECORD_BYTES_MIN: Final = 7  # A record without key, value and headers.
_HALF_AND_TWO: Final = tuple(((first & 0x7F) >> 1) + 2 for first in range(256))
"""For a two-byte length: the zigzag-decoded value of its first byte, plus the two bytes themselves."""


class SlowPathNeeded(Exception):  # noqa: N818  control flow, not an error
    """A record is malformed or unusual, so the caller must decode the records one at a time."""


class RecordPositions(msgspec.Struct, frozen=True):
    """The fields of consecutive records in one buffer. Each attribute has one entry for each record.

    Attributes:
        timestamp_delta: milliseconds relative to the batch's base timestamp.
        offset_delta: relative to the batch's base offset.
        key_start, value_start, headers_start, end: byte positions in the buffer.
        key_length, value_length: in bytes. A negative length means null.
    """

    timestamp_delta: "Int64s"
    offset_delta: "Int64s"
    key_start: "Int64s"
    key_length: "Int64s"
    value_start: "Int64s"
    value_length: "Int64s"
    header_count: "Int64s"
    headers_start: "Int64s"
    end: "Int64s"


def find_ends(content: bytes, count: int) -> list[int]:
    """Find the end position of each of the `count` records in a decompressed batch.

    Raises:
        SlowPathNeeded: the records do not fill the buffer exactly.
    """
    if not 0 <= count * _RECORD_BYTES_MIN <= len(content):
        raise SlowPathNeeded
    ends = [0] * count
    at = 0
    try:
        for index in range(count):
            length = content[at]
            if length < 0x80:
                at += (length >> 1) + 1
            else:
                second = content[at + 1]
                if second < 0x80:
                    at += (second << 6) + _HALF_AND_TWO[length]
                else:
                    raw, size = _long_length(content, at)
                    at += (raw >> 1) + size
            ends[index] = at
    except IndexError:
        raise SlowPathNeeded from None
    if at != len(content):
        raise SlowPathNeeded
    return ends


def locate_fields(content: bytes, ends: "Int64s") -> RecordPositions:
    """Locate the fields of all records in a buffer, given the end position of each record.

    Raises:
        SlowPathNeeded: a record is unusual or does not end where its length says. Headers are not checked.
    """
    import numpy as np  # noqa: PLC0415  optional dependency

    buffer = np.frombuffer(content, dtype=np.uint8)
    at = np.empty_like(ends)
    at[0] = 0
    at[1:] = ends[:-1]
    length, at = _numbers(buffer, at, shift_max=_VARINT_SHIFT_MAX)
    at += 1  # Skip the attributes byte.
    timestamp_delta, at = _numbers(buffer, at, shift_max=_VARLONG_SHIFT_MAX)
    offset_delta, at = _numbers(buffer, at, shift_max=_VARINT_SHIFT_MAX)
    key_length, key_start = _numbers(buffer, at, shift_max=_VARINT_SHIFT_MAX)
    at = key_start + np.maximum(key_length, 0)
    value_length, value_start = _numbers(buffer, at, shift_max=_VARINT_SHIFT_MAX)
    at = value_start + np.maximum(value_length, 0)
    header_count, at = _numbers(buffer, at, shift_max=_VARINT_SHIFT_MAX)
    # Positions only increase, so if the last field ends inside the record, all earlier fields do.
    if (length < 0).any() or (header_count < 0).any() or np.where(header_count == 0, at != ends, at > ends).any():
        raise SlowPathNeeded
    return RecordPositions(
        timestamp_delta,
        offset_delta,
        key_start,
        key_length,
        value_start,
        value_length,
        header_count,
        headers_start=at,
        end=ends,
    )


def join_ends(contents: Sequence[bytes], counts: Iterable[int]) -> "Int64s":
    """Find the end position of each record in the concatenation of several batches. Raises `SlowPathNeeded`."""
    import numpy as np  # noqa: PLC0415  optional dependency

    base = 0
    parts = []
    for content, count in zip(contents, counts, strict=True):
        parts.append(np.array(find_ends(content, count), dtype=np.int64) + base)
        base += len(content)
    return np.concatenate(parts)


def _numbers(buffer: "Bytes", at: "Int64s", *, shift_max: int) -> "tuple[Int64s, Int64s]":
    """Decode the zigzag varints at the given positions, and return them with the positions after them.

    A position past the buffer reads the last byte. The record then ends in the wrong position, which the caller
    detects.
    """
    import numpy as np  # noqa: PLC0415  optional dependency

    first = buffer.take(at, mode="clip")
    has_more = first > 0x7F
    raw = (first & 0x7F).astype(np.int64)
    at = at + 1
    if has_more.any():
        second = buffer.take(at, mode="clip")
        raw |= np.where(has_more, (second & 0x7F).astype(np.int64) << 7, 0)
        at += has_more
        has_more &= second > 0x7F
        _add_further_bytes(buffer, raw, at, np.flatnonzero(has_more), shift_max=shift_max)
    if shift_max == _VARINT_SHIFT_MAX and (raw >> _INT32_BITS).any():
        raise SlowPathNeeded
    return (raw >> 1) ^ -(raw & 1), at


def _add_further_bytes(
    buffer: "Bytes", raw: "Int64s", at: "Int64s", rows: "npt.NDArray[np.intp]", *, shift_max: int
) -> None:
    """Add the third and later bytes of the varints in the given rows."""
    shift = 14
    while rows.size:
        if shift > shift_max:
            raise SlowPathNeeded
        group = buffer.take(at[rows], mode="clip")
        raw[rows] |= (group & 0x7F).astype(raw.dtype) << shift
        at[rows] += 1
        rows = rows[group > 0x7F]
        shift += 7


def _long_length(content: bytes, at: int) -> tuple[int, int]:
    """Read a varint of three or more bytes. Return its raw value, still zigzag-encoded, and its size."""
    raw = 0
    for size, shift in enumerate(range(0, _VARINT_SHIFT_MAX + 1, 7), start=1):
        group = content[at + size - 1]
        raw |= (group & 0x7F) << shift
        if group < 0x80:
            if raw >> _INT32_BITS:
                break
            return raw, size
    raise SlowPathNeeded
