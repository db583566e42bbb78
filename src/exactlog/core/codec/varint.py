"""Unsigned varints, which flexible versions use for lengths, counts and tags (KIP-482).

Each byte holds seven bits, least significant first, and its top bit is set if more bytes follow. A varint has at most
five bytes and 32 bits.
"""

from typing import Final

from exactlog.core.codec.wire_types import Buffer

UVARINT_MAX: Final = 2**32 - 1
SINGLE_BYTES: Final = tuple(bytes((value,)) for value in range(0x80))
"""The one-byte varints, indexed by value."""


def encode_uvarint(value: int) -> bytes:
    """Encode a non-negative value. The protocol uses values up to 2^32 - 1."""
    if value < 0x80:
        return SINGLE_BYTES[value]
    encoded = bytearray()
    while value >= 0x80:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def continue_uvarint(buffer: Buffer, offset: int, first: int) -> tuple[int, int]:
    """Finish decoding a varint whose first byte (0x80 or more) was already read. Return it and the next offset.

    The generated decoders convert these errors to a `DecodeError` that names the message.

    Raises:
        IndexError: the varint is truncated.
        OverflowError: the varint is longer than 32 bits.
    """
    value = first & 0x7F
    for shift in (7, 14, 21, 28):
        byte = buffer[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            if value > UVARINT_MAX:
                break
            return value, offset
    raise OverflowError


def skip_tagged_fields(buffer: Buffer, offset: int, count: int) -> int:
    """Skip a tagged-field section and return the offset after it. `count` is its first byte, already read.

    Raises:
        IndexError: the section is truncated.
        OverflowError: the section has a varint longer than 32 bits.
    """
    if count >= 0x80:
        count, offset = continue_uvarint(buffer, offset, count)
    for _ in range(count):
        _, offset = _read_uvarint(buffer, offset)
        size, offset = _read_uvarint(buffer, offset)
        offset += size
        if offset > len(buffer):
            raise IndexError
    return offset


def _read_uvarint(buffer: Buffer, offset: int) -> tuple[int, int]:
    first = buffer[offset]
    return (first, offset + 1) if first < 0x80 else continue_uvarint(buffer, offset + 1, first)
