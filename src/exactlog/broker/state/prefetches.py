"""Reads and verifies a lagging consumer's next batches while it decodes the previous response.

A prefetch is used only where a new read would return the same bytes. It therefore ends below the last stable offset,
and is valid for one delta version: retention, compaction and erasure all take effect with a new version.
"""

import asyncio
from itertools import islice
from typing import Final

from msgspec import Struct

from exactlog.core.codec.wire_types import Buffer
from exactlog.core.model.errors import DamageError
from exactlog.core.record.batch_format import iter_headers
from exactlog.storage.fs.cached_reads import CachedReads, CacheMissError
from exactlog.storage.partition.committed_log import CommittedLog
from exactlog.storage.segments.lookup import verify_batches

KEPT_S = 1.0
"""How long a prefetch waits for its consumer. With the memory limit, it also bounds the rate of wasted reads."""
_BATCHES_MAX: Final = 10_000
_WALKED_BATCHES_MAX: Final = 32

_Key = tuple[CommittedLog, int]


class Prefetch(Struct, frozen=True):
    """Verified batches. `bytes_max` is the limit of their read, and the memory that they may hold."""

    records: Buffer
    batch_count: int
    bytes_max: int
    version: int
    expiry: asyncio.TimerHandle


class Prefetches:
    """The prefetches of one broker, by partition and offset.

    Attributes:
        size_bytes: the memory that they hold.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self._ready: dict[_Key, Prefetch] = {}

    def read_after(self, committed: CommittedLog, offset: int, sent: Buffer, *, bytes_max: int) -> None:
        """Prefetch the batches that follow those read at `offset`, if they are in the page cache and intact."""
        end_offset = committed.last_stable_offset
        try:
            with CachedReads():
                start = _end_of(committed, offset, sent)
                if (committed, start) in self._ready:
                    return
                read = committed.read(start, end_offset=end_offset, bytes_max=bytes_max, at_least_one_batch=False)
                records, count = verify_batches(committed.segments, start, read, count_max=_BATCHES_MAX)
                if not count or len(records) < len(read) or _end_of(committed, start, records) >= end_offset:
                    return
        except CacheMissError, DamageError, OSError:  # the fetch of that range loads it, or reports the error
            return
        expiry = asyncio.get_running_loop().call_later(KEPT_S, self._remove, (committed, start))
        self._ready[committed, start] = Prefetch(records, count, bytes_max, committed.table.version, expiry)
        self.size_bytes += bytes_max

    def take(self, committed: CommittedLog, offset: int, *, bytes_max: int, count_max: int) -> Prefetch | None:
        """Remove the prefetch at an offset, and return it if it is the result of a read with these limits."""
        found = self._remove((committed, offset))
        if found is None or found.version != committed.table.version:
            return None
        fits = len(found.records) <= bytes_max <= found.bytes_max and found.batch_count <= count_max
        return found if fits else None

    def _remove(self, key: _Key) -> Prefetch | None:
        found = self._ready.pop(key, None)
        if found is not None:
            found.expiry.cancel()
            self.size_bytes -= found.bytes_max
        return found


def _end_of(committed: CommittedLog, offset: int, verified: Buffer) -> int:
    """Return the offset after batches. For a few large ones, their headers are quicker than the index."""
    for position, header in islice(iter_headers(verified), _WALKED_BATCHES_MAX):
        if position + header.size_bytes == len(verified):
            return header.next_offset
    return committed.end_of_batches(offset, verified)
