"""Queries over all journals of a topic. Each combines the store with the unreplicated tail of the log."""

import heapq
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from functools import partial

from msgspec import Struct

from exactlog.core.journal.events import EventRow
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.state import JournalState
from exactlog.core.journal.validation import check_text, check_topic
from exactlog.journal.event_record import EventRecord, event_record_of
from exactlog.journal.log.closing import closing
from exactlog.journal.parts import Parts
from exactlog.journal.scans.topic_tail import EVERY_EVENT, TopicTail, query_with_tail
from exactlog.journal.store_ports import EventualJournal, TagSearch
from exactlog.journal.stores.counted_rows import CountedRows


class TaggedEvent(Struct, frozen=True):
    """An event that `Journals.read_tagged` has found.

    Attributes:
        key_id: the id of its journal.
        record: the event.
    """

    key_id: str
    record: EventRecord


async def journal_ids(parts: Parts, topic: str) -> AsyncIterator[str]:
    """See `Journals.ids`."""
    if not await parts.topics.exists(check_topic(topic)):
        return
    changed = await query_with_tail(parts, topic, TopicTail.changed_journals)
    async with closing(parts.store.ids(topic)) as stored:
        async for key_id in stored:
            if key_id not in changed:
                yield key_id
    for key_id, journal in changed.items():
        if journal.state is not None:
            yield key_id


async def tagged_events(parts: Parts, topic: str, tag: str) -> AsyncIterator[TaggedEvent]:
    """See `Journals.read_tagged`."""
    check_text("the tag", tag)
    if not await parts.topics.exists(check_topic(topic)):
        return
    found = await query_with_tail(parts, topic, partial(_tagged_rows, parts.store, topic, tag), tag=tag)
    for key_id, row in _in_log_order(found):
        yield TaggedEvent(key_id, event_record_of(JournalKey(topic, key_id), row, parts.codec))


async def _tagged_rows(store: EventualJournal, topic: str, tag: str, tail: TopicTail) -> dict[str, list[EventRow]]:
    """Return the undeleted events that have the tag, by journal id."""
    found = await _stored_rows(store, topic, tag)
    for key_id, journal in (await tail.changed_journals()).items():
        stored = [row for row in found.get(key_id, ()) if row.place.offset <= journal.stored_to]
        found[key_id] = _not_deleted(stored + journal.rows, journal.state)
    return found


async def _stored_rows(store: EventualJournal, topic: str, tag: str) -> dict[str, list[EventRow]]:
    """Return the store's events that have the tag, by journal id."""
    found: defaultdict[str, list[EventRow]] = defaultdict(list)
    if not isinstance(store, TagSearch):
        async for key_id in store.ids(topic):
            if (head := await store.head(key := JournalKey(topic, key_id))) is not None:
                rows = [row async for row in store.rows(key, head, EVERY_EVENT) if tag in row.event.tags]
                if rows := _not_deleted(rows, head.state):
                    found[key_id] = rows
        return found
    async for key_id, row in store.tagged_rows(topic, tag):
        found[key_id].append(row)
    for key_id, rows in found.items():
        head = await store.head(key := JournalKey(topic, key_id))
        visible = _not_deleted(sorted(rows, key=lambda row: row.seq_nr), None if head is None else head.state)
        rows[:] = () if head is None else CountedRows(key, head).of(visible)
    return found


def _not_deleted(rows: list[EventRow], state: JournalState | None) -> list[EventRow]:
    return [] if state is None else [row for row in rows if state.delete_to < row.seq_nr <= state.seq_nr]


def _in_log_order(found: dict[str, list[EventRow]]) -> Iterator[tuple[str, EventRow]]:
    """Keep the order within each partition, and interleave the partitions by time."""
    partitions: defaultdict[int, list[tuple[str, EventRow]]] = defaultdict(list)
    for key_id, rows in found.items():
        for row in rows:
            partitions[row.place.partition].append((key_id, row))
    in_order = [
        sorted(events, key=lambda event: (event[1].place.offset, event[1].seq_nr))
        for _, events in sorted(partitions.items())
    ]
    return heapq.merge(*in_order, key=lambda event: event[1].timestamp_ms)
