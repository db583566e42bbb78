"""Chooses a record's partition as Kafka's Java client does.

A key's murmur2 hash selects the partition, so that all clients agree on it. Records without a key stay on one partition
until it has received a batch's worth of bytes (KIP-480, KIP-794).
"""

from collections.abc import Sequence
from typing import Final

from exactlog.core.model.errors import InvariantError

STICKY_BYTES: Final = 16 * 1024  # Kafka's batch.size

_SEED: Final = 0x9747B28C
_MULTIPLIER: Final = 0x5BD1E995
_SHIFT: Final = 24
_MASK: Final = 0xFFFFFFFF


def murmur2(key: bytes) -> int:
    """Return Kafka's `Utils.murmur2` hash as an unsigned 32-bit number."""
    size = len(key)
    digest = (_SEED ^ size) & _MASK
    whole_bytes = size & ~3
    for position in range(0, whole_bytes, 4):
        word = int.from_bytes(key[position : position + 4], "little") * _MULTIPLIER & _MASK
        word = (word ^ word >> _SHIFT) * _MULTIPLIER & _MASK
        digest = digest * _MULTIPLIER & _MASK ^ word
    if whole_bytes < size:
        digest = (digest ^ int.from_bytes(key[whole_bytes:], "little")) * _MULTIPLIER & _MASK
    digest = (digest ^ digest >> 13) * _MULTIPLIER & _MASK
    return digest ^ digest >> 15


def partition_of_key(key: bytes, *, partition_count: int) -> int:
    """Return the partition for this key."""
    return (murmur2(key) & 0x7FFFFFFF) % partition_count


class StickyPartitioner:
    """Spreads one topic's records without a key over its partitions."""

    def __init__(self, start: int) -> None:
        """Start the rotation at `start`. Random starts spread several producers evenly."""
        self._index = start
        self._bytes_left = STICKY_BYTES

    def choose(self, available: Sequence[int], *, record_bytes: int) -> int:
        """Return one of the available partitions for the next record."""
        if not available:
            raise InvariantError("cannot choose a partition, because the topic has none")
        if self._bytes_left <= 0:
            self._index += 1
            self._bytes_left = STICKY_BYTES
        self._bytes_left -= record_bytes
        return available[self._index % len(available)]
