"""Cuts the batches of a share fetch down to the acquired records, and caches what that needs.

With the strict record limit, thousands of fetches can each take one record of the same batch. The batch is decoded for
the first of them, and its index is dropped after the one that takes its last available record.

A whole batch is always a valid response. So a full cache sends whole batches instead of evicting an index that is in
use, because fetches visit their partitions in turn and would then decode a batch for every record.
"""

import asyncio
from collections.abc import Hashable
from typing import Final

from exactlog.broker.state.long_work import LongWork
from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DecodeError
from exactlog.core.record.batch_format import BatchHeader, decode_header, iter_headers
from exactlog.core.record.batch_slicing import RecordIndex, index_records

CACHED_BYTES_MAX: Final = 64 * 2**20
IDLE_MS_MAX: Final = 60_000
_WHOLE_BYTES_MAX: Final = 1_024
_ENTRY_BYTES: Final = 1_024  # the Python objects of an entry


class BatchSlices:
    """The indexes of partly delivered batches. They can exceed `bytes_max` by one batch."""

    def __init__(self, bytes_max: int = CACHED_BYTES_MAX) -> None:
        self._bytes_left = bytes_max
        self._entries: dict[Hashable, tuple[RecordIndex, int]] = {}  # with the time of the last use, oldest first
        self._decoding = asyncio.Lock()

    async def trim(
        self, reader: Hashable, batches: Buffer, offsets: range, *, next_offset: int, work: LongWork, now_ms: int
    ) -> Buffer:
        """Return batches with about the records at `offsets`.

        `reader` identifies the group and the partition, and `next_offset` is where its next fetch will begin. After a
        retry, that is far beyond `offsets`, and the index would only fill the cache.
        """
        parts: list[Buffer] = []
        for position, header in iter_headers(batches):
            batch: Buffer = memoryview(batches)[position : position + header.size_bytes]
            key = (reader, header.base_offset, header.size_bytes, header.crc)  # a rewritten batch gets a new index
            if _is_worth_slicing(header, offsets):
                index = self._take(key) or await self._decode(key, batch, work=work, now_ms=now_ms)
                if index is not None:
                    self._entries[key] = index, now_ms
                    self._bytes_left -= index.size_bytes + _ENTRY_BYTES
                    sliced = index.slice(batch, offsets)
                    if len(sliced) < len(batch):  # compression can make the whole smaller than a part
                        batch = sliced
            if header.next_offset <= max(next_offset, offsets.stop):
                self._take(key)
            parts.append(batch)
        return batches if sum(map(len, parts)) == len(batches) else b"".join(parts)

    async def _decode(self, key: Hashable, batch: Buffer, *, work: LongWork, now_ms: int) -> RecordIndex | None:
        async with self._decoding:
            if key in self._entries:  # another fetch has decoded it meanwhile
                return self._take(key)
            while self._bytes_left <= 0:
                oldest, (_, used_ms) = next(iter(self._entries.items()))
                if now_ms - used_ms < IDLE_MS_MAX:
                    return None
                self._take(oldest)
            try:
                return await work.run(index_records(batch, decode_header(batch)))
            except DecodeError:
                return None  # the client gets the whole batch, and reports the malformed record

    def _take(self, key: Hashable) -> RecordIndex | None:
        """Remove an entry, if it exists, and return its index."""
        if key not in self._entries:
            return None
        index, _ = self._entries.pop(key)
        self._bytes_left += index.size_bytes + _ENTRY_BYTES
        return index


def _is_worth_slicing(header: BatchHeader, offsets: range) -> bool:
    """Return whether the batch is large, and less than half of it is wanted."""
    wanted = min(header.next_offset, offsets.stop) - max(header.base_offset, offsets.start)
    return header.size_bytes > _WHOLE_BYTES_MAX and 2 * wanted < header.record_count
