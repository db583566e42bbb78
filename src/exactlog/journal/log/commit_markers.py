"""Finds the commit marker of a record that was read as committed.

A restore aborts the transactions that were open in the backup. A reader's position must therefore include the markers
of the records that it has used, although they come later in the log.
"""

from collections import defaultdict, deque
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from typing import Final, NamedTuple

from exactlog.client.ports import Client, ConsumedRecord
from exactlog.core.model.errors import OffsetOutOfRangeError
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.record.control_record_format import decode_marker
from exactlog.journal.log.closing import closing

_SKIPPED_OFFSETS_MIN: Final = 1_000
"""Across a longer range without a lookup, a new fetch is cheaper than reading on."""


class CommitMarker(NamedTuple):
    """The offset and the leader epoch of a commit marker."""

    offset: int
    epoch: int


class CommitMarkers:
    """Reads ahead in one partition. The read is uncommitted, because a marker can be past the last stable offset."""

    def __init__(self, client: Client, topic_partition: TopicPartition) -> None:
        self._client = client
        self._topic_partition = topic_partition
        self._stack = AsyncExitStack()
        self._records: AsyncIterator[ConsumedRecord] | None = None
        self._position = 0
        self._markers: defaultdict[int, deque[CommitMarker]] = defaultdict(deque)  # by producer id

    async def of(self, committed: ConsumedRecord) -> CommitMarker:
        """Return the marker of a committed transactional record. Successive calls must be in log order."""
        offset = committed.record.offset
        if self._records is not None and offset <= self._position + _SKIPPED_OFFSETS_MIN:
            with suppress(OffsetOutOfRangeError):  # a trim may have removed only the records before this one
                return await self._read_on(self._records, committed)
        await self.aclose()
        records = self._client.consume(
            {self._topic_partition: Offset(offset)}, isolation=IsolationLevel.READ_UNCOMMITTED, include_control=True
        )
        self._records = await self._stack.enter_async_context(closing(records))
        return await self._read_on(records, committed)

    async def _read_on(self, records: AsyncIterator[ConsumedRecord], committed: ConsumedRecord) -> CommitMarker:
        offset = committed.record.offset
        markers = self._markers[committed.batch.producer_id]
        while not markers or markers[0].offset < offset:
            if markers:
                markers.popleft()
                continue
            found = await anext(records)
            self._position = found.record.offset + 1
            if found.batch.is_control and (marker := decode_marker(found.record)) is not None and marker.is_commit:
                self._markers[found.batch.producer_id].append(
                    CommitMarker(found.record.offset, found.batch.leader_epoch)
                )
        return markers[0]

    async def aclose(self) -> None:
        """End the read."""
        self._records = None
        self._markers.clear()
        await self._stack.aclose()
