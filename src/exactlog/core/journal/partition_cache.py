"""An in-memory summary of one partition's unreplicated tail, per journal.

The head cache adds the records that it fetches and advances the pointer as the store catches up. A reader can then get
the effect of the tail on its journal without scanning the log.

The cache is bounded. When it holds too many steps, it evicts the oldest journals and records from which offset it is
still complete. A journal with an undecodable action or too many undecided steps is marked as unknown, which does not
affect other journals.

The cache also keeps the offsets of recent journals' last actions after they are replicated. A writer uses them to check
that its journal has not changed since it last saw it.
"""

from collections.abc import Iterable
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.journal.actions import ActionRecord, Mark
from exactlog.core.journal.head_summary import HeadSummary, add_action, empty_summary
from exactlog.core.model.ids import TopicPartition

STEPS_MAX: Final = 10_000
"""Limit for all journals of a partition, about 3 MB. kafka-journal caches the same number of journals."""
STEPS_PER_JOURNAL_MAX: Final = 256
"""Limit for one journal's undecided conditional actions. Adding one copies the whole list."""
_NONE: Final = -1
EVICTED_FRACTION: Final = 0.1
"""The fraction of the steps that is evicted at a time, so that eviction does not run on every action."""


class Ahead(Struct, frozen=True):
    """The store has everything before the requested offset, so the log is not needed."""


class Found(Struct, frozen=True):
    """The journal's summary, for a range that starts at or before the first unreplicated offset."""

    summary: HeadSummary


class Unknown(Struct, frozen=True):
    """The reader has to scan the log. `reason` is a metric label: limited, unreadable or undecided."""

    reason: str


class Behind(Struct, frozen=True):
    """The cache has not reached the requested offset yet."""


CacheAnswer: TypeAlias = Ahead | Found | Unknown | Behind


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
        self._entries: dict[str, _Entry] = {}  # ordered by last action
        self._touched: dict[str, tuple[int, int]] = {}  # the offsets of each journal's last two actions, same order
        self._touched_from = start

    @property
    def start(self) -> int:
        """The offset from which the cache is complete."""
        return max(self._known_from, self._pointer + 1)

    @property
    def end(self) -> int:
        """The next offset to add."""
        return max(self._end, self._pointer + 1)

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
            self._touched_from = max(self._touched_from, pointer + 1)
        self._pointer = max(self._pointer, pointer)
        while self._entries:
            key_id, entry = next(iter(self._entries.items()))
            if entry.last_offset > pointer:
                break
            self._remove_entry(key_id)
        return moved

    def get(self, key_id: str, *, end: int) -> CacheAnswer:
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

    def is_untouched(self, key_id: str, *, after: int, before: int) -> bool:
        """Return True if the journal certainly has no action strictly between the two offsets."""
        if after + 1 < self._touched_from or before > self.end:
            return False
        last, last_but_one = self._touched.get(key_id, (_NONE, _NONE))
        return last <= after or (last >= before and last_but_one <= after)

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
        self._touch(key_id, entry.last_offset)
        self._entries[key_id] = entry
        self._steps += entry.size
        if self._steps > self._steps_max:
            self._evict_oldest()

    def _touch(self, key_id: str, offset: int) -> None:
        last, _ = self._touched.pop(key_id, (_NONE, _NONE))
        self._touched[key_id] = offset, last
        if len(self._touched) > self._steps_max:
            last, _ = self._touched.pop(next(iter(self._touched)))
            self._touched_from = max(self._touched_from, last + 1)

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
