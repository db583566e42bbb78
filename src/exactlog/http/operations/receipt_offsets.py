"""A compact map from idempotency keys to the offsets of their receipts.

A service that runs 100 transactions a second stores 8.6 million keys a day, which would take 1.7 GB in a dictionary.
Here a receipt takes 16 bytes: part of its key's hash, and its offset. The rest of the hash selects a bucket, whose
entries are in offset order. Together they are 92 bits of a keyed hash, so two keys practically never collide.
"""

import hashlib
import os
from bisect import bisect_left
from typing import Final

_BUCKET_COUNT: Final = 4_096
_BUCKET_BYTES: Final = 2
_HASH_BYTES: Final = 10
_OFFSET_BYTES: Final = 6
_ENTRY_BYTES: Final = _HASH_BYTES + _OFFSET_BYTES


class ReceiptOffsets:
    """The receipts of one partition. Its length counts every receipt, including the earlier ones of a key."""

    def __init__(self) -> None:
        self._buckets: dict[int, bytearray] = {}
        self._secret = os.urandom(16)  # keeps a client from filling one bucket
        self._count = 0
        self._start_offset = 0

    def __len__(self) -> int:
        return self._count

    def add(self, key: bytes, offset: int) -> None:
        """Add a receipt, whose offset must exceed all earlier ones."""
        number, key_hash = self._hash(key)
        self._buckets.setdefault(number, bytearray()).extend(key_hash + offset.to_bytes(_OFFSET_BYTES))
        self._count += 1

    def newest(self, key: bytes) -> int | None:
        """Return the offset of a key's last receipt, or None if it has none."""
        number, key_hash = self._hash(key)
        bucket = self._buckets.get(number, bytearray())
        position = bucket.rfind(key_hash)
        if position < 0:
            return None
        return _offset_at(bucket, position)

    def drop_below(self, start_offset: int) -> None:
        """Forget the receipts that retention has deleted."""
        if start_offset <= self._start_offset:
            return
        self._start_offset = start_offset
        for bucket in self._buckets.values():
            count = _count_below(bucket, start_offset)
            del bucket[: count * _ENTRY_BYTES]
            self._count -= count

    def _hash(self, key: bytes) -> tuple[int, bytes]:
        digest = hashlib.blake2b(key, digest_size=_BUCKET_BYTES + _HASH_BYTES, key=self._secret).digest()
        return int.from_bytes(digest[:_BUCKET_BYTES]) % _BUCKET_COUNT, digest[_BUCKET_BYTES:]


def _offset_at(bucket: bytearray, position: int) -> int:
    return int.from_bytes(bucket[position + _HASH_BYTES : position + _ENTRY_BYTES])


def _count_below(bucket: bytearray, offset: int) -> int:
    positions = range(0, len(bucket), _ENTRY_BYTES)
    return bisect_left(positions, offset, key=lambda position: _offset_at(bucket, position))
