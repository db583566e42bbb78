"""Reads and searches all partitions of a topic, newest or oldest first.

Each partition is read in offset order, and the partitions are merged by timestamp. A partition waits in a heap under
the timestamp of its next match or, before that is known, of its next batch header. So a page decodes only the batches
that it needs, and a search advances through all partitions in step.

Timestamps decide only the order, never which records are returned: a partition's position passes a record only when it
was returned or does not match. Paging therefore yields each record once, whatever timestamps the producers chose.
"""

import heapq
import math
from collections import deque
from collections.abc import Iterable
from time import monotonic
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.broker.state.fetch_budget import Hold
from exactlog.core.codec.compression import Compression
from exactlog.core.log.positions import ReadPosition, check_continuity, check_position
from exactlog.core.model.authorization import Operation
from exactlog.core.model.ids import TopicPartition
from exactlog.core.record.batch_format import DELETE_HORIZON_BIT
from exactlog.core.record.record_format import Record, decompress_in_steps, records_of
from exactlog.http import limits
from exactlog.http.caller import Caller
from exactlog.http.event_ids import history_of
from exactlog.http.limits import size_of
from exactlog.http.operations.log_scan import (
    Batch,
    Found,
    State,
    batches_before,
    batches_from,
    header_at,
    memory_of,
)
from exactlog.http.operations.reads import STATES, check_online, readable_end
from exactlog.http.operations.record_decoding import RecordDecoder
from exactlog.http.operations.selection import Cursor, RecordFilter, Selection
from exactlog.http.pacing import Pacer
from exactlog.http.problems import ProblemError, invalid, unavailable
from exactlog.storage.fs.cached_reads import when_cached
from exactlog.storage.partition.partition_log import PartitionLog

_CHUNK_BYTES: Final = 16 * 1024
_RECORDS_PER_PAUSE: Final = 32
_SEARCH_BYTES_PER_PAUSE: Final = 128 * 1024


class TopicPage(Struct, frozen=True):
    """Matching records with their partitions.

    Attributes:
        cursor: the position after them.
        scanned: the number of offsets that this page covers.
        remaining: the number of offsets that later pages cover.
        is_cut_short: whether the page ended because its time or memory was used up.
    """

    found: list[tuple[int, Found]]
    cursor: Cursor
    scanned: int
    remaining: int
    is_cut_short: bool


class _Search(Struct, frozen=True):
    """The state that the partition readers of one request share."""

    selection: Selection
    wanted: RecordFilter
    states: frozenset[State]
    pacer: Pacer
    has_turned: bool
    decoder: RecordDecoder

    async def needs_decoding(self, content: bytes) -> bool:
        """Return whether a batch's records may have schemas, and the search concerns their keys or values."""
        if self.selection.key is None and not self.selection.contains:
            return False
        return await _any_occurs(self.decoder.signs, content, self.pacer)


async def browse(
    caller: Caller,
    pacer: Pacer,
    name: str,
    start: Selection | Cursor,
    *,
    limit: int,
    offset: int | None = None,
    states: frozenset[State] | None = None,
    bytes_max: int = limits.RECORD_BYTES_PER_READ_MAX,
    stored_key: bytes | None = None,
    search_s: float | None = None,
) -> TopicPage:
    """Return the first page of a selection, or the page at a cursor.

    The first page begins at `offset` in each partition, if that is given. `states` overrides those that the isolation
    level selects. `stored_key` selects a key by its bytes, which the cursor does not remember. `search_s` replaces the
    usual time limit.
    """
    selection = start if isinstance(start, Selection) else start.selection
    if isinstance(start, Cursor) and start.topic != name:
        raise invalid(f"the cursor belongs to another topic, not to {name}", "Start again without the cursor.")
    has_turned = isinstance(start, Cursor) and start.has_turned
    search = _Search(
        selection,
        RecordFilter(selection, stored_key),
        states or STATES[selection.isolation],
        pacer,
        has_turned,
        RecordDecoder(caller),
    )
    logs = await _logs(caller, name, selection.partition)
    readers = [_PartitionReader(log, search) for log in logs]
    async with pacer.slots:
        for index, reader in enumerate(readers):
            await reader.seek(None if isinstance(start, Selection) else start.position(index), offset)
        unread = sum(reader.remaining for reader in readers)
        found, is_cut_short = await _merge(
            readers, pacer, caller.hold, limit=limit, bytes_max=bytes_max, search_s=search_s
        )
    positions = []
    for reader in readers:
        await pacer.pause()
        positions.append(reader.position())
    caller.topic(name, Operation.READ)  # the permission may have been removed meanwhile
    remaining = sum(reader.remaining for reader in readers)
    cursor = Cursor.at(name, selection, positions, has_turned=has_turned)
    return TopicPage(found, cursor, unread - remaining, remaining, is_cut_short)


async def _logs(caller: Caller, name: str, partition: int | None) -> list[PartitionLog]:
    """Open the selected partitions. One that is unusable fails the read, because its records would be missing."""
    count = caller.topic(name, Operation.READ, partition).partition_count
    keys = [TopicPartition(name, index) for index in (range(count) if partition is None else [partition])]
    await caller.open(keys)
    caller.topic(name, Operation.READ, keys[-1].partition)  # it may have been deleted meanwhile
    logs = []
    for key in keys:
        if (log := caller.open_log(key)) is None:
            raise unavailable(caller.why_unusable(key), "Retry, or read the other partitions with partition=N.")
        logs.append(log)
    return logs


async def _merge(
    readers: list[_PartitionReader], pacer: Pacer, hold: Hold, *, limit: int, bytes_max: int, search_s: float | None
) -> tuple[list[tuple[int, Found]], bool]:
    """Return the next matches of all partitions, and whether a limit of the search ended it."""
    heap = []
    for index, reader in enumerate(readers):
        await pacer.pause()
        if reader.remaining:
            heap.append((reader.rank(), index))
    heapq.heapify(heap)
    found: list[tuple[int, Found]] = []
    deadline = monotonic() + (search_s or limits.SEARCH_S_MAX)
    page_bytes = held_bytes = 0
    has_advanced = False  # a page that ended before this would return its own cursor, and paging would never end
    while heap and len(found) < limit and page_bytes < bytes_max:
        index = heap[0][1]
        reader = readers[index]
        if reader.matches:
            found.append((reader.partition, reader.take()))
            page_bytes += size_of(found[-1][1].record)
            has_advanced = True
        elif has_advanced and (monotonic() >= deadline or held_bytes >= limits.SEARCH_BYTES_HELD_MAX):
            return found, True
        elif found and not hold.clip(1):
            break
        else:
            await reader.load(limit - len(found), hold)
            loaded_bytes = memory_of(reader.matches)
            hold.add(loaded_bytes)
            held_bytes += loaded_bytes
            has_advanced |= not reader.matches
        await pacer.pause()
        if reader.remaining:
            heapq.heapreplace(heap, (reader.rank(), index))
        else:
            heapq.heappop(heap)
    return found, False


class _PartitionReader:
    """Reads one partition's matches in the selected order. The offsets from `_low` to below `_high` are unread.

    Attributes:
        matches: the next matches, which are loaded but still unread.
    """

    def __init__(self, log: PartitionLog, search: _Search) -> None:
        self.partition = log.topic_partition.partition
        self.matches: deque[Found] = deque()
        self._log = log
        self._search = search
        self._is_backward = search.selection.order == "newest"
        self._low = self._high = self._loaded_to = self._stable_end = 0
        self._origin = ReadPosition(0)

    @property
    def remaining(self) -> int:
        return max(0, self._high - self._low)

    async def seek(self, position: ReadPosition | None, offset: int | None) -> None:
        """Start at a cursor's position, or else at an offset, or else at the selected end of the partition."""
        log, search = self._log, self._search
        await search.pacer.pause()
        check_online(log)
        self._low, self._high = log.log_start_offset, readable_end(log, search.selection.isolation)
        if position is not None:
            self._check(position)
            self._stable_end = position.stable_end
        if position is not None and self._is_backward:
            self._high = min(self._high, position.offset)
        elif position is not None:
            self._low = max(self._low, position.offset)
        elif offset is not None and self._is_backward:
            self._high = min(self._high, offset + 1)
        elif offset is not None:
            self._low = max(self._low, min(offset, self._high))
        self._origin = history_of(log).advance(position or ReadPosition(0), self._low)
        if search.selection.since and self.remaining:
            end = readable_end(log, search.selection.isolation)
            first = await search.pacer.run(log.committed.find_by_time(search.selection.since, end_offset=end))
            self._low = max(self._low, self._high if first is None else min(first.offset, self._high))

    def position(self) -> ReadPosition:
        """Return the position from which the next page continues."""
        check_online(self._log)
        history = history_of(self._log)
        if self._is_backward:
            return replace(history.begin(self._high if self.remaining else 0), compacted_end=0)
        return history.advance(self._origin, self._low, stable_end=self._stable_end)

    def rank(self) -> float:
        """Return the partition's key in the heap, which is lowest for the one that comes next."""
        if self.matches:
            timestamp_ms = self.matches[0].record.timestamp_ms
        else:
            check_online(self._log)
            header = header_at(self._log, self._high - 1 if self._is_backward else self._low)
            if header is None or header.is_control or not header.record_count or header.lacks_max_timestamp:
                return -math.inf  # it says nothing about the next record, so the partition must be read further
            if not self._is_backward and header.attributes & DELETE_HORIZON_BIT:
                return -math.inf  # compaction has replaced its first timestamp
            uses_max = self._is_backward or header.is_log_append_time
            timestamp_ms = header.max_timestamp if uses_max else header.base_timestamp
        return -timestamp_ms if self._is_backward else timestamp_ms

    def take(self) -> Found:
        """Return the next loaded match, and move past it."""
        found = self.matches.popleft()
        if found.batch.is_transactional:  # a restore that loses its marker aborts it, so the cursor covers the marker
            self._stable_end = self._high
        self._move(self._past(found) if self.matches else self._loaded_to)
        return found

    def _read_chunk(self) -> list[Batch] | None:
        """Return the next batches in the direction of the search, or None at the end."""
        log = self._log
        check_online(log)
        if not self._is_backward and self._low < max(log.log_start_offset, log.table.removed_tombstones_end):
            self._check(replace(self._origin, offset=self._low, epoch=None))
        self._low = max(self._low, log.log_start_offset)
        if not self.remaining:
            return None
        if self._is_backward:
            batches, self._loaded_to = batches_before(log, self._high, bytes_max=_CHUNK_BYTES)
            batches.reverse()
        else:
            batches, self._loaded_to = batches_from(log, self._low, self._high, bytes_max=_CHUNK_BYTES)
        return batches

    async def load(self, limit: int, hold: Hold) -> None:
        """Read the next chunk, and keep up to `limit` of its matches. A chunk without any is passed immediately.

        Matches after the first are kept only as far as the fetch budget allows.
        """
        batches = await when_cached(self._read_chunk)
        if batches is None:
            return
        size = 0
        for batch in batches:
            if batch.state in self._search.states and self._search.wanted.may_match(batch.header):
                records = await self._matches_in(batch, limit - len(self.matches))
                self.matches.extend(Found(record, batch.header, batch.state) for record in records)
                size += sum(map(size_of, records))
                if len(self.matches) == limit or size >= limits.RECORD_BYTES_PER_READ_MAX:
                    self._loaded_to = self._past(self.matches[-1])
                    break
        if not self.matches:
            self._move(self._loaded_to)
        elif (excess := size - hold.clip(size)) > 0:
            while excess > 0 and len(self.matches) > 1:
                excess -= size_of(self.matches.pop().record)
            self._loaded_to = self._past(self.matches[-1])

    async def _matches_in(self, batch: Batch, limit: int) -> deque[Record]:
        """Return the first `limit` unread matches of a batch, in the selected order."""
        header, pacer, wanted = batch.header, self._search.pacer, self._search.wanted
        found: deque[Record] = deque(maxlen=limit)
        await pacer.pause()
        content = await _content_of(batch, pacer)
        is_typed = await self._search.needs_decoding(content)
        for needles in wanted.needles if is_typed else wanted.needles + wanted.content_needles:
            if not await _any_occurs(needles, content, pacer):
                return found
        low, high = self._low, self._high
        for number, record in enumerate(records_of(header, content)):
            if is_typed or not number % _RECORDS_PER_PAUSE:
                await pacer.pause()
            if record.offset >= high:
                break
            if record.offset < low:
                continue
            is_match = (
                await wanted.matches_decoded(record, self._search.decoder) if is_typed else wanted.matches(record)
            )
            if not is_match:
                continue
            if self._is_backward:
                found.appendleft(record)  # drops the oldest
            else:
                found.append(record)
                if len(found) == limit:
                    break
        return found

    def _past(self, found: Found) -> int:
        return found.record.offset + (0 if self._is_backward else 1)

    def _move(self, offset: int) -> None:
        if self._is_backward:
            self._high = offset
        else:
            self._low = offset

    def _check(self, position: ReadPosition) -> None:
        """Raise a problem if the log has changed. Newest first, deleted records only bring the end nearer."""
        check = check_continuity if self._is_backward or self._search.has_turned else check_position
        if (change := check(position, history_of(self._log))) is not None:
            status, code = (409, "log-changed") if change.kind.is_other_log else (410, "data-loss")
            detail = f"cannot continue to read {self._log.topic_partition}: {change.reason}"
            raise ProblemError(status, code, detail, hint="Start again without the cursor.")


async def _content_of(batch: Batch, pacer: Pacer) -> bytes:
    if batch.header.compression is Compression.NONE:
        return bytes(batch.stored)
    return await pacer.run(decompress_in_steps(batch.header.compression, batch.stored))


async def _any_occurs(needles: Iterable[bytes], content: bytes, pacer: Pacer) -> bool:
    for needle in needles:
        for start in range(0, len(content), _SEARCH_BYTES_PER_PAUSE):
            if start:
                await pacer.pause()
            if content.find(needle, start, start + _SEARCH_BYTES_PER_PAUSE + len(needle)) >= 0:
                return True
    return False
