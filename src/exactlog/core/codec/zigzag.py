"""Signed variable-length integers, which records use for lengths and deltas (protocol guide, KIP-98).

    varint    int32    lengths, offset deltas
    varlong   int64    timestamp deltas

Zigzag encoding maps 0, -1, 1, -2 to 0, 1, 2, 3, so that small negative numbers stay short. The result is written as an
unsigned varint.

Decoders return the value and the position after it. They raise ``IndexError`` on truncated input, so that a caller that
reads many fields needs only one ``try`` and can report what was truncated. One- and two-byte values, the common case,
have a fast path. Encoders look small values up in a table. mypyc compiles this module (see `exactlog.compiled`).
"""

from typing import Final

from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError

_NULL: Final = -1  # the length of a null value
_KNOWN_END: Final = 1_024


def decode_varint(buffer: Buffer, position: int = 0) -> tuple[int, int]:
    """Return an int32 and the position after it.

    Raises:
        DecodeError: the value is longer than 32 bits.
        IndexError: the value is truncated.
    """
    raw = buffer[position]
    if raw < 0x80:
        return (raw >> 1) ^ -(raw & 1), position + 1
    second = buffer[position + 1]
    if second < 0x80:
        raw = raw & 0x7F | second << 7
        return (raw >> 1) ^ -(raw & 1), position + 2
    return _decode(buffer, position, bits=32)


def _encode(value: int, *, bits: int) -> bytes:
    raw = (value << 1) ^ (value >> (bits - 1))
    if raw >> bits:
        raise ValueError(f"{value} does not fit {bits} bits")
    encoded = bytearray()
    while raw >= 0x80:
        encoded.append(raw & 0x7F | 0x80)
        raw >>= 7
    encoded.append(raw)
    return bytes(encoded)


def _decode(buffer: Buffer, position: int, *, bits: int) -> tuple[int, int]:
    raw = 0
    for shift in range(0, bits, 7):
        group = buffer[position]
        position += 1
        raw |= (group & 0x7F) << shift
        if group < 0x80:
            if raw >> bits:
                break
            return (raw >> 1) ^ -(raw & 1), position
    raise DecodeError(f"a variable-length integer is longer than {bits} bits")


_KNOWN: Final = [_encode(value, bits=32) for value in range(_NULL, _KNOWN_END)]


def encode_varint(value: int) -> bytes:
    """Encode an int32. Raises ``ValueError`` if the value is out of range."""
    return _KNOWN[value - _NULL] if _NULL <= value < _KNOWN_END else _encode(value, bits=32)


def encode_varlong(value: int) -> bytes:
    """Encode an int64. Raises ``ValueError`` if the value is out of range."""
    return _KNOWN[value - _NULL] if _NULL <= value < _KNOWN_END else _encode(value, bits=64)
