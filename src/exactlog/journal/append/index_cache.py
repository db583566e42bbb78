"""Decides which journals keep their index of ids in memory.

An evicted journal is read again from its first event. A transfer uses two journals in turn, so under one shared limit,
the payer's small index would evict the large one of a busy payee at every transfer. Small and large indexes therefore
have separate limits, and evict only their own kind, least recently used first.

The largest index is outside both limits. A keyed write needs its whole journal's index in any case, and counting one
that exceeds the limit would leave no room for any other.
"""

from collections import OrderedDict
from typing import Final

from exactlog.core.journal.keys import JournalKey

SMALL_BYTES_MAX: Final = 64 << 20
"""The limit for all small indexes, about 200,000 ids."""
LARGE_BYTES_MAX: Final = 512 << 20
"""The limit for all large indexes but the largest, about 1.6 million ids."""
LARGE_FROM_BYTES: Final = 4 << 20


class IndexCache[Index]:
    """The indexes by journal. The one that was put last is never evicted."""

    def __init__(self) -> None:
        self._indexes: dict[JournalKey, Index] = {}
        self._small: OrderedDict[JournalKey, int] = OrderedDict()  # sizes, least recently used first
        self._large: dict[JournalKey, int] = {}  # likewise
        self._small_bytes = 0

    def get(self, key: JournalKey) -> Index | None:
        return self._indexes.get(key)

    def pop(self, key: JournalKey) -> Index | None:
        self._small_bytes -= self._small.pop(key, 0)
        self._large.pop(key, None)
        return self._indexes.pop(key, None)

    def put(self, key: JournalKey, index: Index, size_bytes: int) -> None:
        """Add the index of a journal that has none here, and evict others of its kind."""
        self._indexes[key] = index
        if size_bytes >= LARGE_FROM_BYTES:
            self._large[key] = size_bytes
            self._evict_large(newest=key)
            return
        self._small[key] = size_bytes
        self._small_bytes += size_bytes
        while self._small_bytes > SMALL_BYTES_MAX and len(self._small) > 1:
            self.pop(next(iter(self._small)))

    def drop_topic(self, topic: str) -> None:
        for key in [key for key in self._indexes if key.topic == topic]:
            self.pop(key)

    def _evict_large(self, *, newest: JournalKey) -> None:
        largest = max(self._large, key=self._large.__getitem__)
        excess_bytes = sum(self._large.values()) - self._large[largest] - LARGE_BYTES_MAX
        for key in list(self._large):
            if excess_bytes <= 0:
                return
            if key not in {largest, newest}:
                excess_bytes -= self._large[key]
                self.pop(key)
