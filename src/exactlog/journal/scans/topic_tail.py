"""Folds the unreplicated tail of a topic for all of its journals, in one pass over each partition.

The store keeps changing during a query. Later appends do no harm, but a later delete or purge removes rows on which the
fold relies. So after its last read of the store, a query looks for these in the log, and reads their journals again.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

from exactlog.core.journal.actions import ActionRecord, Append, Mark
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.head_summary import add_action, empty_summary, settle
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqRange
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import JournalState, next_free_seq_nr
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.log.trim_retry import retry_after_trim, store_lacks_records
from exactlog.journal.parts import Parts
from exactlog.journal.read.delete_retry import retry_after_delete
from exactlog.journal.read.view import StoredState

EVERY_EVENT = SeqRange(SEQ_NR_MIN, SEQ_NR_MAX)


class ChangedJournal(NamedTuple):
    """A journal that has unreplicated actions.

    Attributes:
        state: its state after them, or None if it does not exist.
        rows: its events after `stored_to` that have the tag. Some may be deleted.
        stored_to: the offset up to which the store has its events.
    """

    state: JournalState | None
    rows: list[EventRow]
    stored_to: int


class _JournalFold:
    """Computes the attributes of a `ChangedJournal`."""

    def __init__(self, stored: StoredState) -> None:
        self.state = self._before = None if stored.head is None else stored.head.state
        self.rows: list[EventRow] = []
        self.stored_to = stored.offset
        self._summary = settle(empty_summary(stored.topic_partition, stored.offset + 1), self.state)

    def apply(self, record: ActionRecord, tag: str | None) -> None:
        """Apply the next action, unless the store already had it."""
        before, self._summary = self.state, add_action(self._summary, record)
        self.state = self._summary.state_after(self._before)
        if self.state is None:
            self.rows.clear()
            self.stored_to = -1 if record.offset > self.stored_to else self.stored_to
        elif tag is not None and isinstance(record.action, Append) and self.state != before:
            first = next_free_seq_nr(before)
            self.rows += [row for row in rows_of(record) if row.seq_nr >= first and tag in row.event.tags]


class TopicTail:
    """The unreplicated actions of a topic, for one attempt of a query. It collects the events that have `tag`."""

    def __init__(self, parts: Parts, tag: str | None) -> None:
        self._parts = parts
        self._tag = tag
        self._folds: dict[JournalKey, _JournalFold] = {}
        self._ends: dict[TopicPartition, int] = {}

    async def fold(self, partitions: Sequence[TopicPartition]) -> None:
        """Apply the actions from the store's pointers to the current ends."""
        for topic_partition in partitions:
            offsets = await _unreplicated(self._parts, topic_partition)
            self._ends[topic_partition] = offsets.end
            async with closing(self._actions(topic_partition, offsets)) as records:
                async for record in records:
                    if record.key not in self._folds:
                        self._folds[record.key] = _JournalFold(await self._parts.views.stored(record.key))
                    self._folds[record.key].apply(record, self._tag)

    async def changed_journals(self) -> dict[str, ChangedJournal]:
        """Return, by id, the journals for which the store's rows that were read since `fold` are not enough."""
        changed = {key.id: ChangedJournal(fold.state, fold.rows, fold.stored_to) for key, fold in self._folds.items()}
        unreliable: list[JournalKey] = []
        for topic_partition, end in self._ends.items():
            later = OffsetRange(end, await self._parts.log.stable_end(topic_partition))
            records = self._actions(topic_partition, later)
            unreliable += [record.key async for record in records if not isinstance(record.action, Append)]
        for key in dict.fromkeys(unreliable):
            changed[key.id] = await retry_after_delete(key, partial(self._reload, key))
        return changed

    async def _reload(self, key: JournalKey) -> ChangedJournal:
        """Read one journal in the ordinary way."""
        view = await self._parts.views.load(key)
        if self._tag is None:
            return ChangedJournal(view.state, [], -1)
        rows = self._parts.reader.read_view(key, view, EVERY_EVENT)
        return ChangedJournal(view.state, [row async for row in rows if self._tag in row.event.tags], -1)

    async def _actions(self, topic_partition: TopicPartition, offsets: OffsetRange) -> AsyncIterator[ActionRecord]:
        """Yield the appends, deletes and purges of a range."""
        if offsets.start >= offsets.end:
            return
        async with closing(self._parts.log.records(topic_partition, offsets)) as records:
            async for record in records:
                action = decode_action(topic_partition, record)
                if action is not None and not isinstance(action.action, Mark):
                    yield action


async def query_with_tail[Result](
    parts: Parts, topic: str, query: Callable[[TopicTail], Awaitable[Result]], *, tag: str | None = None
) -> Result:
    """Fold the tail of an existing topic, and return the result of `query`. Raises the errors of `ViewLoader.load`."""
    await parts.log.partition_of(JournalKey(topic, ""))  # raises if the partition count has changed
    count = await parts.client.partition_count(topic, may_create=False)
    partitions = [TopicPartition(topic, partition) for partition in range(count)]

    async def attempt() -> Result:
        tail = TopicTail(parts, tag)
        await tail.fold(partitions)
        return await query(tail)

    return await retry_after_trim(attempt, is_lost=partial(store_lacks_records, parts.log, parts.store, partitions))


async def _unreplicated(parts: Parts, topic_partition: TopicPartition) -> OffsetRange:
    """Return the offsets after the store's pointer, once the transactions that have written there have ended."""
    wait_ms = parts.settings.no_progress_ms
    pointer = await parts.store.pointer(topic_partition)
    start = 0 if pointer is None else pointer.offset + 1
    end = await parts.topics.confirm(topic_partition, start=start)
    if start < end and not await parts.log.transactions.becomes_stable(topic_partition, end, wait_ms=wait_ms):
        raise Retriable(
            f"cannot query topic {topic_partition.topic}: a transaction on {topic_partition} is still open after "
            f"{wait_ms} ms",
            hint="`exactlog txn list` shows the open transaction; retry when it has ended",
        )
    return OffsetRange(start, end)
