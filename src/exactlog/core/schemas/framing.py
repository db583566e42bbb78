"""How a key or value names its schema, as Confluent's serializers write it.

    prefix   00, the schema id (4 bytes, big-endian), the payload
    header   `__value_schema_id` or `__key_schema_id` holds 01 and a GUID of 16 bytes; the content is the bare payload

The header wins, and may also hold 00 and an id. For Protobuf, message indexes follow the id: a count and
that many indexes, all zigzag varints, which lead to the message through nested ones. A count of 0 means the first one.
"""

from collections.abc import Iterable, Sequence
from typing import Final
from uuid import UUID

from exactlog.core.model.errors import DecodeError

type SchemaKey = int | UUID

KEY_ID_HEADER: Final = "__key_schema_id"
VALUE_ID_HEADER: Final = "__value_schema_id"
ID_BYTES: Final = 5
GUID_BYTES: Final = 17
_INDEXES_MAX: Final = 100
_VARINT_BITS_MAX: Final = 35


def id_prefix(schema_id: int) -> bytes:
    return b"\0" + schema_id.to_bytes(ID_BYTES - 1)


def encode_message_indexes(indexes: Sequence[int]) -> bytes:
    """Return the bytes that follow the id of a Protobuf schema."""
    if tuple(indexes) == (0,):
        return b"\0"
    encoded = bytearray()
    for number in (len(indexes), *indexes):
        zigzag = number << 1
        while zigzag >= 0x80:
            encoded.append(zigzag & 0x7F | 0x80)
            zigzag >>= 7
        encoded.append(zigzag)
    return bytes(encoded)


def id_header(headers: Iterable[tuple[str, bytes | None]], *, is_key: bool) -> bytes | None:
    """Return the header that names the schema of the key or the value. The last one counts."""
    wanted = KEY_ID_HEADER if is_key else VALUE_ID_HEADER
    found = None
    for name, content in headers:
        if name == wanted:
            found = content
    return found


def read_schema_key(frame: bytes) -> tuple[SchemaKey, int] | None:
    """Return the id or GUID at the start of a header or of prefixed content, and its length. None if there is none."""
    if frame[:1] == b"\0" and len(frame) >= ID_BYTES:
        return int.from_bytes(frame[1:ID_BYTES]), ID_BYTES
    if frame[:1] == b"\1" and len(frame) >= GUID_BYTES:
        return UUID(bytes=frame[1:GUID_BYTES]), GUID_BYTES
    return None


def read_message_indexes(frame: bytes, start: int) -> tuple[tuple[int, ...], int]:
    """Return the Protobuf message indexes at `start`, and the position after them. Raises `DecodeError`."""
    count, position = _read_index(frame, start)
    if count > _INDEXES_MAX:
        raise DecodeError(f"it has {count} Protobuf message indexes, and the limit is {_INDEXES_MAX}")
    indexes = []
    for _ in range(count):
        index, position = _read_index(frame, position)
        indexes.append(index)
    return tuple(indexes) or (0,), position


def _read_index(frame: bytes, position: int) -> tuple[int, int]:
    zigzag = 0
    for shift, byte in zip(range(0, _VARINT_BITS_MAX, 7), frame[position : position + 5], strict=False):
        zigzag |= (byte & 0x7F) << shift
        if byte < 0x80 and not zigzag & 1:
            return zigzag >> 1, position + shift // 7 + 1
        if byte < 0x80:
            break
    raise DecodeError("its Protobuf message indexes are malformed")
