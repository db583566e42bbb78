"""An in-memory summary of one partition's unreplicated tail, per journal.

The head cache adds the records that it fetches and advances the pointer as the store catches up. A reader can then get
the effect of the tail on its journal without scanning the log.

The cache is bounded. When it holds too many steps, it evicts the oldest journals and records from which offset it is
still complete. A journal with an undecodable action or too many undecided steps is marked as unknown, which does not
affect other journals.

The cache also has an `ActionIndex`, which is much smaller per action than a summary and so reaches further back. A
reader uses it to fetch only its journal's records, and a writer to check that its journal has not changed.
"""

from array import array
from collections import OrderedDict
from collections.abc import Iterable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.action_index import ACTIONS_MAX, ActionIndex
from exactlog.core.journal.actions import ActionRecord, Mark
from exactlog.core.journal.head_summary import HeadSummary, add_action, empty_summary
from exactlog.core.journal.read_plan import IndexedRange, OffsetRange
from exactlog.core.model.ids import TopicPartition

STEPS_MAX: Final = 10_000
"""Limit for all journals of a partition, about 3 MB. kafka-journal caches the same number of journals."""
STEPS_PER_JOURNAL_MAX: Final = 256
"""Limit for one journal's undecided conditional actions. Adding one copies the whole list."""
EVICTED_FRACTION: Final = 0.1
"""The fraction of the steps that is evicted at a time, so that eviction does not run on every action."""


class Ahead(Struct, frozen=True):
    """The store has everything before the requested offset, so the log is not needed."""


class Found(Struct, frozen=True):
    """The journal's summary, for a range that starts at or before the first unreplicated offset."""

    summary: HeadSummary


class Unknown(Struct, frozen=True):
    """The reader has to fetch the journal's actions. `reason` is a metric label: limited, unreadable or undecided."""

    reason: str


class Behind(Struct, frozen=True):
    """The cache has not reached the requested offset yet."""


type CacheResult = Ahead | Found | Unknown | Behind


class _Entry:
    """One journal's summary, which ends at its last action, or the reason why the journal is unknown."""

    __slots__ = ("reason", "summary")

    def __init__(self, summary: HeadSummary, reason: str | None = None) -> None:
        self.summary = summary
        self.reason = reason

    @property
    def last_offset(self) -> int:
        return self.summary.end - 1

    @property
    def size(self) -> int:
        return 1 if self.reason else self.summary.size


class PartitionCache:
    """The summaries of one partition's journals."""

    def __init__(
        self,
        topic_partition: TopicPartition,
        *,
        start: int,
        steps_max: int = STEPS_MAX,
        actions_max: int = ACTIONS_MAX,
        evicted_fraction: float = EVICTED_FRACTION,
    ) -> None:
        """Create an empty cache. `start` is the first offset to be added, and all before it must be replicated."""
        self._topic_partition = topic_partition
        self._start = start
        self._end = start
        self._pointer = start - 1
        self._known_from = start
        self._steps_max = steps_max
        self._evicted_fraction = evicted_fraction
        self._steps = 0
        self._entries: OrderedDict[str, _Entry] = OrderedDict()  # ordered by last action
        self._index = ActionIndex(start=start, actions_max=actions_max)

    @property
    def start(self) -> int:
        """The offset from which the cache is complete."""
        return max(self._known_from, self._pointer + 1)

    @property
    def end(self) -> int:
        """The next offset to add."""
        return max(self._end, self._pointer + 1)

    @property
    def pointer(self) -> int:
        """The last offset that the store is known to have replicated."""
        return self._pointer

    @property
    def steps(self) -> int:
        """The number of steps held for all journals."""
        return self._steps

    def add(self, records: Iterable[ActionRecord], *, end: int) -> int:
        """Add the actions before `end`, given in log order, and return how many offsets the cache advanced.

        Actions that were already added or are replicated are skipped.
        """
        read_from = self.end
        for record in records:
            if read_from <= record.offset < end and not isinstance(record.action, Mark):
                self._add(record)
        return self._move_end(end)

    def add_unreadable(self, key_id: str, *, offset: int) -> int:
        """Add an undecodable record. Its journal is unknown until that offset is replicated."""
        if offset < self.end:
            return 0
        self._remove_entry(key_id)
        self._put_entry(key_id, self._marked("unreadable", offset))
        return self._move_end(offset + 1)

    def remove(self, pointer: int) -> int:
        """Evict what the store has replicated up to `pointer`, and return how many offsets the pointer advanced."""
        moved = max(0, pointer - self._pointer)
        if pointer >= self._end:  # the offsets in between are never added
            self._index.start = max(self._index.start, pointer + 1)
        self._index.remove(pointer)
        self._pointer = max(self._pointer, pointer)
        while self._entries:
            key_id, entry = next(iter(self._entries.items()))
            if entry.last_offset > pointer:
                break
            self._remove_entry(key_id)
        return moved

    def get(self, key_id: str, *, end: int) -> CacheResult:
        """Look up a journal for a reader that must see every action before `end`."""
        if end <= self._pointer + 1:
            return Ahead()
        if end > self._end:
            return Behind()
        entry = self._entries.get(key_id)
        if entry is None:
            if self._known_from > self._pointer + 1:
                return Unknown("limited")
            return Found(empty_summary(self._topic_partition, self._pointer + 1, self._end))
        if entry.reason is not None:
            return Unknown(entry.reason)
        return Found(replace(entry.summary, end=self._end))

    def covers(self, key_id: str, *, after: int) -> bool:
        """Return whether the journal's summary reaches back to an offset."""
        entry = self._entries.get(key_id)
        if entry is None:
            return self.start <= after + 1
        return entry.reason is None and entry.summary.start <= after + 1

    def is_untouched(self, key_id: str, *, after: int, before: int) -> bool:
        """Return True if the journal certainly has no action strictly between the two offsets."""
        if after + 1 < self._index.start or before > self.end:
            return False
        return next(self._index.offsets(key_id, after + 1, before), None) is None

    def has_actions_after(self, key_id: str, offset: int) -> bool:
        """Return whether the index may have an action of the journal after this offset."""
        end = self.end
        return offset + 1 < end and next(self._index.offsets(key_id, offset + 1, end), None) is not None

    def locate(self, key_id: str, offsets: OffsetRange) -> IndexedRange | None:
        """Return the part of a range that is indexed, with the journal's offsets in it, or None if no part is."""
        start, end = max(offsets.start, self._index.start), min(offsets.end, self.end)
        if start >= end:
            return None
        return IndexedRange(start, end, array("q", self._index.offsets(key_id, start, end)))

    def put_settled(self, key_id: str, summary: HeadSummary) -> None:
        """Replace a summary from `get` by its settled form, which is equivalent and smaller."""
        entry = self._entries.get(key_id)
        if entry is None or entry.reason is not None or summary.known is None:
            return
        has_all = summary.start <= entry.last_offset < summary.end
        if has_all and entry.summary.known is None:
            self._steps -= entry.size
            entry.summary = replace(summary, end=entry.summary.end)
            self._steps += entry.size

    def _add(self, record: ActionRecord) -> None:
        key_id, offset = record.key.id, record.offset
        entry = self._remove_entry(key_id)
        if entry is None:
            entry = _Entry(empty_summary(self._topic_partition, self.start, offset))
        if entry.reason is None:
            entry.summary = add_action(entry.summary, record)
            is_too_long = entry.summary.size > STEPS_PER_JOURNAL_MAX
            self._put_entry(key_id, self._marked("undecided", offset) if is_too_long else entry)
        else:
            self._put_entry(key_id, self._marked(entry.reason, offset))

    def _marked(self, reason: str, offset: int) -> _Entry:
        return _Entry(empty_summary(self._topic_partition, offset, offset + 1), reason)

    def _remove_entry(self, key_id: str) -> _Entry | None:
        entry = self._entries.pop(key_id, None)
        self._steps -= 0 if entry is None else entry.size
        return entry

    def _put_entry(self, key_id: str, entry: _Entry) -> None:
        """Insert an entry as the most recent one."""
        self._index.add(key_id, entry.last_offset)
        self._entries[key_id] = entry
        self._steps += entry.size
        if self._steps > self._steps_max:
            self._evict_oldest()

    def _evict_oldest(self) -> None:
        steps_left = int(self._steps_max * (1 - self._evicted_fraction))
        while self._steps > steps_left and len(self._entries) > 1:
            key_id = next(iter(self._entries))
            dropped = self._remove_entry(key_id)
            assert dropped is not None
            self._known_from = max(self._known_from, dropped.last_offset + 1)

    def _move_end(self, end: int) -> int:
        grown = max(0, end - self._end)
        self._end = max(self._end, end)
        return grown
