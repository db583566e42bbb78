"""An in-memory index from a journal's id to the offsets of its actions in one partition.

An action takes one 64-bit entry: the CRC-32 of its journal's id, followed by its distance from the first offset of its
chunk. Each chunk is a sorted array, so a journal's entries are adjacent and in log order, and a lookup is a binary
search in each chunk. Two ids can have the same checksum. A lookup may therefore return offsets of another journal, but
it never omits one.
"""

from array import array
from bisect import bisect_left, insort
from collections.abc import Iterator
from typing import Final, NamedTuple
from zlib import crc32

ACTIONS_MAX: Final = 10_000_000
"""The default limit, which takes about 85 MB."""
CHUNK_ACTIONS: Final = 16_384
"""Entries per chunk. Larger chunks speed up lookups and slow down insertion."""
_DISTANCE_BITS: Final = 32
_DISTANCE_MAX: Final = 2**_DISTANCE_BITS - 1


class _Chunk(NamedTuple):
    base: int
    entries: array[int]


class ActionIndex:
    """The offsets of a partition's actions. Above `actions_max` entries, the oldest chunk is dropped.

    Attributes:
        start: the offset from which the index is complete.
    """

    def __init__(self, *, start: int, actions_max: int = ACTIONS_MAX) -> None:
        self.start = start
        self._chunk_actions = max(1, min(CHUNK_ACTIONS, actions_max // 2))
        self._chunks_max = max(1, -(-actions_max // self._chunk_actions))
        self._chunks: list[_Chunk] = []

    def add(self, key_id: str, offset: int) -> None:
        """Add an action. Offsets must be added in ascending order."""
        chunks = self._chunks
        if not chunks or len(chunks[-1].entries) == self._chunk_actions or offset - chunks[-1].base >= _DISTANCE_MAX:
            chunks.append(_Chunk(offset, array("Q")))
            if len(chunks) > self._chunks_max:
                self._drop_oldest()
        base, entries = chunks[-1]
        insort(entries, _prefix(key_id) + offset - base)

    def offsets(self, key_id: str, start: int, end: int) -> Iterator[int]:
        """Yield the indexed offsets from `start` up to but excluding `end` that may hold an action of the journal."""
        prefix = _prefix(key_id)
        first = max(0, bisect_left(self._chunks, start, key=lambda chunk: chunk.base) - 1)
        for base, entries in self._chunks[first:]:
            if base >= end:
                return
            low = bisect_left(entries, prefix + min(max(start - base, 0), _DISTANCE_MAX))
            high = bisect_left(entries, prefix + min(end - base, _DISTANCE_MAX), low)
            for at in range(low, high):
                yield base + entries[at] - prefix

    def remove(self, pointer: int) -> None:
        """Drop the chunks that are replicated up to `pointer`. The last two stay, because writers still query them."""
        while self._chunks[2:] and self._chunks[1].base <= pointer + 1:
            self._drop_oldest()

    def _drop_oldest(self) -> None:
        del self._chunks[0]
        self.start = max(self.start, self._chunks[0].base)


def _prefix(key_id: str) -> int:
    return crc32(key_id.encode()) << _DISTANCE_BITS
