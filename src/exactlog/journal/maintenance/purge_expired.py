"""Purges the journals whose time to live is over.

Each purge expects the state in which the journal was found. An append that reaches the log first sets a new time to
live and makes the purge fail. An interrupted run can simply be repeated, because the remaining journals are still due.
"""

import logging
from collections.abc import AsyncIterator, Collection, Iterable
from datetime import date, datetime
from functools import partial
from typing import cast

from exactlog.core.journal.action_fold import apply_action
from exactlog.core.journal.actions import ActionRecord, Append
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.event_journal_format import decode_action
from exactlog.core.journal.event_rows import payload_of
from exactlog.core.journal.expiry import DAY_MS, day_of, end_of_day_ms, ends_at_ms
from exactlog.core.journal.keys import JournalKey, SeqNr, SeqRange
from exactlog.core.journal.new_actions import new_purge_of_due
from exactlog.core.journal.read_plan import OffsetRange
from exactlog.core.journal.rows import DueJournal
from exactlog.core.model.errors import DecodeError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.maintenance.erasure import check_rows_are_erasable
from exactlog.journal.parts import Parts
from exactlog.journal.store_ports import EventualJournal

_log = logging.getLogger(__name__)


def expiry_cutoff_ms(today: date | None, *, now_ms: int) -> int:
    """Return the time up to which journals count as expired: now, or the end of another UTC day than the current one.

    The local date counts as the current one too, because east of Greenwich it can be tomorrow in UTC.
    """
    if today is not None and (isinstance(today, datetime) or not isinstance(cast("object", today), date)):
        raise JournalInputError(f"the day must be a date, not {type(today).__name__}", hint="omit it to use the clock")
    if today is None or day_of(now_ms) <= today <= max(day_of(now_ms), date.fromtimestamp(now_ms / 1000)):  # noqa: DTZ012
        return now_ms
    if today > day_of(now_ms):
        _log.warning("journals count as expired up to the end of %s, which is in the future", today)
    return end_of_day_ms(today)


async def expired_journals(store: EventualJournal, topic: str, *, cutoff_ms: int) -> AsyncIterator[DueJournal]:
    """Yield a topic's journals whose time to live has ended by `cutoff_ms`."""
    async for due in store.due(topic, through=day_of(cutoff_ms)):
        # One more day covers a date that kafka-journal computed in another time zone.
        if end_of_day_ms(due.expire_on) + DAY_MS <= cutoff_ms or await _ends_at_ms(store, due) <= cutoff_ms:
            yield due


async def _ends_at_ms(store: EventualJournal, due: DueJournal) -> int:
    """Return when a journal expires. If the store cannot show the time of its last append, use the end of the day."""
    head = await store.head(due.key)
    if head is not None and head.expiry is not None:
        last = SeqNr(head.seq_nr)
        for row in [row async for row in store.rows(due.key, head, SeqRange(last, last))]:
            if row.place.offset == head.offset:
                return ends_at_ms(head.expiry.after, timestamp_ms=row.timestamp_ms)
    return end_of_day_ms(due.expire_on)


async def purge_expired(
    parts: Parts, *, topics: Iterable[str], cutoff_ms: int, purged: Collection[JournalKey] = (), erase: bool = False
) -> int:
    """Write a purge for every journal in the store that has expired by `cutoff_ms`, and return their number.

    Args:
        parts: the journal's components.
        topics: the topics to search.
        cutoff_ms: the result of `expiry_cutoff_ms`.
        purged: journals to skip, because a purge has just been written for them.
        erase: mark the purges for `erase_expired`.

    Raises:
        Retriable: the store is unavailable. The purges written so far remain.
        UnavailableError: the log is unavailable. The purges written so far remain.
    """
    count = 0
    for topic in topics:
        async for due in expired_journals(parts.store, topic, cutoff_ms=cutoff_ms):
            if due.key not in purged:
                await _purge(parts, due, erase=erase)
                count += 1
    return count


async def purge_unreplicated(parts: Parts, topics: Iterable[str], *, cutoff_ms: int, erase: bool) -> set[JournalKey]:
    """Write a purge for every expired journal whose last append the store lacks, and return their keys."""
    purged: set[JournalKey] = set()
    for topic in topics:
        if not await parts.topics.exists(topic):
            continue
        for partition in range(await parts.client.partition_count(topic, may_create=False)):
            topic_partition = TopicPartition(topic, partition)
            find_candidates = partial(_candidates, parts, topic_partition, cutoff_ms)
            for key in await parts.views.despite_trims(topic_partition, find_candidates):
                due = await parts.views.despite_trims(topic_partition, partial(_due_in_log, parts, key, cutoff_ms))
                if due is not None:
                    await _purge(parts, due, erase=erase)
                    purged.add(key)
    return purged


async def _candidates(parts: Parts, topic_partition: TopicPartition, cutoff_ms: int) -> list[JournalKey]:
    """Return the journals with an unreplicated append whose time to live has ended, with or without effect."""
    pointer = await parts.store.pointer(topic_partition)
    offsets = OffsetRange(0 if pointer is None else pointer.offset + 1, await parts.log.stable_end(topic_partition))
    found: set[JournalKey] = set()
    async for record in parts.log.records(topic_partition, offsets):
        try:
            action = decode_action(topic_partition, record)
            if action is not None and _has_ended(action, cutoff_ms):
                found.add(action.key)
        except DecodeError as error:  # it must not keep the other journals from expiring
            _log.warning("cannot read the time to live at offset %d of %s: %s", record.offset, topic_partition, error)
    return sorted(found, key=lambda key: key.id)


async def _due_in_log(parts: Parts, key: JournalKey, cutoff_ms: int) -> DueJournal | None:
    """Return a journal if the last append that took effect is unreplicated, and its time to live has ended."""
    view = await parts.views.load(key)
    state, last = view.before, None
    async for record in parts.log.actions(view.topic_partition, OffsetRange(view.stored.offset + 1, view.end), key.id):
        before, state = state, apply_action(state, record)
        if state is None:
            last = None
        elif state != before and isinstance(record.action, Append):
            last = record
    if state is None or last is None or not _has_ended(last, cutoff_ms):
        return None
    return DueJournal(key=key, expire_on=day_of(cutoff_ms), seq_nr=state.seq_nr, record_id=state.record_id)


def _has_ended(record: ActionRecord, cutoff_ms: int) -> bool:
    after = payload_of(record).expire_after if isinstance(record.action, Append) else None
    return after is not None and ends_at_ms(after, timestamp_ms=record.timestamp_ms) <= cutoff_ms


async def _purge(parts: Parts, due: DueJournal, *, erase: bool) -> None:
    if erase:
        await check_rows_are_erasable(parts, due.key)
    await parts.topics.prepare_write(due.key.topic)
    topic_partition = await parts.log.partition_of(due.key)
    await parts.log.write(due.key, topic_partition, new_purge_of_due(due, writer=parts.writer, erase=erase))
    _log.info("wrote a purge for journal %s, which had expired by %s", due.key, due.expire_on)
