"""`cluster/manifest`: the sizes and checksums of a member's files. See docs/formats/manifest_format.md."""

import struct
from collections.abc import Iterable
from typing import Final

import crc32c
import msgspec
from msgspec import Struct

from exactlog.core.model.errors import DamageError
from exactlog.type_preparation import prepared

FORMAT_VERSION: Final = 1
BLOCK_BYTES: Final = 64 * 1024
CRC_BYTES: Final = 4
REMOVED: Final = -1
DIRECTORY: Final = -2

HEADER: Final = b"XLMF" + FORMAT_VERSION.to_bytes(4)
_FRAME: Final = struct.Struct(">QI")


class Row(Struct, frozen=True, array_like=True, gc=False):
    """The state of one path.

    Attributes:
        size: the size of a file, or `REMOVED` or `DIRECTORY`.
        crcs: the CRCs of the file's blocks from `first_block` on. The earlier ones are those of the path's last row.
    """

    path: str
    size: int
    crcs: bytes = b""
    first_block: int = 0


_SECTION: Final = msgspec.msgpack.Decoder(prepared(tuple[int, list[Row]]))


def encode_section(sequence: int, rows: Iterable[Row]) -> bytes:
    """Return a section that advances the manifest to the entry `sequence`."""
    body = msgspec.msgpack.encode((sequence, list(rows)))
    return _FRAME.pack(len(body), crc32c.crc32c(body)) + body


def decode_manifest(content: bytes) -> tuple[int, list[Row], int]:
    """Combine the sections up to the first invalid one. Return their entry, the complete rows and their end position.

    Raises:
        DamageError: the header or the first section is corrupt, or the file has another format version.
    """
    if not content.startswith(HEADER):
        raise DamageError(f"the file is not a manifest of format {FORMAT_VERSION}")
    sequence, position = None, len(HEADER)
    found: dict[str, Row] = {}
    while (start := position + _FRAME.size) < len(content):
        size, crc = _FRAME.unpack_from(content, position)
        body = content[start : start + size]
        if not size or len(body) != size or crc32c.crc32c(body) != crc:
            break
        try:
            sequence, rows = _SECTION.decode(body)
            for row in rows:
                if row.size == REMOVED:
                    found.pop(row.path, None)
                else:
                    earlier = found[row.path].crcs[: row.first_block * CRC_BYTES] if row.first_block else b""
                    found[row.path] = Row(row.path, row.size, earlier + row.crcs) if earlier else row
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, KeyError) as error:
            raise DamageError(f"the section at byte {position} is malformed: {error}") from error
        position = start + size
    if sequence is None:
        raise DamageError("the first section is corrupt")
    return sequence, list(found.values()), position
