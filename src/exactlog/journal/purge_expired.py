"""Purges the journals whose time to live is over.

Each purge expects the state in which the journal was found. An append that reaches the log first sets a new time to
live and makes the purge fail. An interrupted run can simply be repeated, because the remaining journals are still due.
"""

import logging
from collections.abc import AsyncIterator, Iterable
from datetime import date, datetime
from typing import cast

from exactlog.core.journal.errors import JournalInputError
from exactlog.core.journal.expiry import DAY_MS, day_of, end_of_day_ms, ends_at_ms
from exactlog.core.journal.keys import SeqNr, SeqRange
from exactlog.core.journal.new_actions import new_purge_of_due
from exactlog.core.journal.rows import DueJournal
from exactlog.core.journal.validation import check_topic, names_of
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


async def purge_expired(parts: Parts, *, topics: Iterable[str] | None = None, cutoff_ms: int) -> int:
    """Write a purge for every journal that has expired by `cutoff_ms`, and return their number.

    Args:
        parts: the journal's components.
        topics: the topics to search. None means all topics in the store.
        cutoff_ms: the result of `expiry_cutoff_ms`.

    Raises:
        Retriable: the store is unavailable. The purges written so far remain.
        UnavailableError: the log is unavailable. The purges written so far remain.
    """
    count = 0
    names = await parts.store.topics() if topics is None else map(check_topic, names_of(topics, what="topics"))
    for topic in sorted(names):
        async for due in expired_journals(parts.store, topic, cutoff_ms=cutoff_ms):
            await parts.views.topics.prepare_write(topic)
            topic_partition = await parts.log.partition_of(due.key)
            await parts.log.write(due.key, topic_partition, new_purge_of_due(due, writer=parts.writer))
            _log.info("wrote a purge for journal %s, which expired on %s", due.key, due.expire_on)
            count += 1
    return count
