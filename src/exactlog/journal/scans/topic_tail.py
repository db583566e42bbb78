"""Folds the unreplicated tail of a topic for all of its journals, in one pass over each partition."""

from exactlog.core.journal.actions import ActionRecord, Append, Mark
from exactlog.core.journal.errors import Retriable
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import rows_of
from exactlog.core.journal.events import EventRow
from exactlog.core.journal.head_summary import add_action, empty_summary, settle
from exactlog.core.journal.keys import SEQ_NR_MAX, SEQ_NR_MIN, JournalKey, SeqRange
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.state import next_free_seq_nr
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.read.view import StoredState

EVERY_EVENT = SeqRange(SEQ_NR_MIN, SEQ_NR_MAX)


class ChangedJournal:
    """A journal that has unreplicated actions.

    Attributes:
        state: its state after them, or None if it does not exist.
        rows: its events after `stored_to` that have the tag. Some may be deleted.
        stored_to: the offset up to which the store has its events.
    """

    def __init__(self, stored: StoredState) -> None:
        self.state = self._before = None if stored.head is None else stored.head.state
        self.rows: list[EventRow] = []
        self.stored_to = stored.offset
        self._summary = settle(empty_summary(stored.topic_partition, stored.offset + 1), self.state)

    @property
    def is_in_doubt(self) -> bool:
        """See `HeadSummary.doubt_at`."""
        return self._summary.doubt_at(self._before) is not None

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


async def changed_journals(parts: Parts, topic: str, *, tag: str | None = None) -> dict[str, ChangedJournal]:
    """Return the journals with unreplicated actions, by id. The store is up to date for all other journals.

    Args:
        parts: the journal's components.
        topic: a topic that exists.
        tag: collect the unreplicated events with this tag.

    Raises:
        ExactlogError: see `ViewLoader.load`.
    """
    changed: dict[str, ChangedJournal] = {}
    await parts.log.partition_of(JournalKey(topic, ""))  # raises if the partition count has changed
    for partition in range(await parts.client.partition_count(topic, may_create=False)):
        topic_partition = TopicPartition(topic, partition)
        offsets = await _unreplicated(parts, topic_partition)
        if await _fold(parts, topic_partition, offsets, changed, tag=tag, adds_journals=True):
            # A head row that was read during the scan may reflect a later purge, which the fold must then see too.
            later = OffsetRange(offsets.end, await parts.log.stable_end(topic_partition))
            await _fold(parts, topic_partition, later, changed, tag=tag, adds_journals=False)
    for key_id, journal in changed.items():
        if journal.is_in_doubt:  # an ordinary read waits until the store has resolved it
            key = JournalKey(topic, key_id)
            view = await parts.views.load(key)
            journal.state, journal.stored_to = view.state, -1
            if tag is not None:
                rows = parts.reader.read_view(key, view, EVERY_EVENT)
                journal.rows = [row async for row in rows if tag in row.event.tags]
    return changed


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


async def _fold(
    parts: Parts,
    topic_partition: TopicPartition,
    offsets: OffsetRange,
    changed: dict[str, ChangedJournal],
    *,
    tag: str | None,
    adds_journals: bool,
) -> bool:
    """Apply the actions of a range to `changed`. Return False if the range is empty."""
    if offsets.start >= offsets.end:
        return False
    async with closing(parts.log.records(topic_partition, offsets)) as records:
        async for record in records:
            action = decode_action(topic_partition, record)
            if action is None or isinstance(action.action, Mark):
                continue
            if adds_journals and action.key.id not in changed:
                changed[action.key.id] = ChangedJournal(await parts.views.stored(action.key))
            if (journal := changed.get(action.key.id)) is not None:
                journal.apply(action, tag)
    return True
