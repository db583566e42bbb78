"""The file `commit.times`: the broker's latest time, and the times of group commits that may have no version yet.

    0   4  magic "exlt"
    4   2  format version: 1

    then records, big-endian
    0   4  payload size
    4   4  CRC-32C of the payload
    8      payload: the MessagePack array [time, rows]

See docs/formats/commit_times_format.md.
"""

import struct
from typing import Final, TypeAlias

import msgspec
from crc32c import crc32c

from exactlog.core.deltalog.commit_times import TimedRange
from exactlog.core.model.errors import DecodeError
from exactlog.type_preparation import prepared

COMMIT_TIMES_NAME: Final = "commit.times"
_MAGIC: Final = b"exlt"
_FORMAT_VERSION: Final = 1
FILE_HEADER: Final = _MAGIC + _FORMAT_VERSION.to_bytes(2)
_RECORD: Final = struct.Struct(">II")

TimeRow: TypeAlias = tuple[str, str, TimedRange]
"""A partition's directory name, its topic id, and its part of one group commit."""

_encode: Final = msgspec.msgpack.Encoder().encode
_decode: Final = msgspec.msgpack.Decoder(prepared(tuple[int, list[TimeRow]])).decode


class StoredTimes(msgspec.Struct):
    """The contents of the file. `size_bytes` is the end of its last intact record."""

    latest_ms: int = 0
    rows: list[TimeRow] = []
    size_bytes: int = 0


def encode_times_record(time_ms: int, rows: list[TimeRow]) -> bytes:
    payload = _encode((time_ms, rows))
    return _RECORD.pack(len(payload), crc32c(payload)) + payload


def decode_times(content: bytes) -> StoredTimes:
    """Decode the file up to the first record that is not intact. Appends are not synced, so any of them can be torn.

    Raises:
        DecodeError: a later release wrote the file.
    """
    stored = StoredTimes()
    position = len(FILE_HEADER)
    version = int.from_bytes(content[len(_MAGIC) : position])
    if content.startswith(_MAGIC) and version > _FORMAT_VERSION:
        raise DecodeError(f"it has format version {version}, but this release reads version {_FORMAT_VERSION}")
    if not content.startswith(FILE_HEADER):
        return stored
    while position + _RECORD.size < len(content):
        size, crc = _RECORD.unpack_from(content, position)
        start = position + _RECORD.size
        position = start + size
        payload = content[start:position]
        if not payload or crc32c(payload) != crc:
            break
        try:
            time_ms, rows = _decode(payload)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            raise DecodeError(f"the record before byte {position} is invalid: {error}") from error
        stored.latest_ms = max(stored.latest_ms, time_ms)
        stored.rows += rows
        stored.size_bytes = position
    return stored
