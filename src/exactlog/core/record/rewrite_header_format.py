"""The header on the last record of a rewrite of a coordinator's log. It says where a load may begin.

Readers that do not know the header ignore it, and get the same state from the log start.
"""

import struct
from typing import Final, NamedTuple

REWRITE_HEADER: Final = "exactlog.rewrite"

_VERSION: Final = 1
_LAYOUT: Final = struct.Struct(">Bqq")


class CompletedRewrite(NamedTuple):
    """A rewrite of all live records.

    Attributes:
        kept_from: a replay from this offset gives the same state as a replay of the whole log.
        live_bytes: the approximate size of the rewritten records.
    """

    kept_from: int
    live_bytes: int


def encode_rewrite(rewrite: CompletedRewrite) -> bytes:
    return _LAYOUT.pack(_VERSION, *rewrite)


def decode_rewrite(value: bytes | None) -> CompletedRewrite | None:
    """Decode the header's value. Return None if it has an unknown version."""
    if value is None or len(value) != _LAYOUT.size or value[0] != _VERSION:
        return None
    return CompletedRewrite(*_LAYOUT.unpack(value)[1:])
