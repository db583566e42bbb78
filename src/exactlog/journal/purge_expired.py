"""Purges journals on or after their UTC expiry date.

Each purge expects the state in which the journal was found. An append that reaches the log first sets a new time to
live and makes the purge fail. An interrupted run can simply be repeated, because the remaining journals are still due.
"""

import logging
from collections.abc import Iterable
from datetime import UTC, date, datetime

from exactlog.core.journal.new_actions import new_purge_of_due
from exactlog.core.journal.validation import names_of
from exactlog.journal.parts import Parts

_log = logging.getLogger(__name__)


async def purge_expired(parts: Parts, *, topics: Iterable[str] | None = None, today: date | None = None) -> int:
    """Write a purge for every expired journal, and return their number.

    Args:
        parts: the journal's components.
        topics: the topics to search. None means all topics in the store.
        today: journals that expire on or before this date are purged. None means today in UTC.

    Raises:
        Retriable: the store is unavailable. The purges written so far remain.
        UnavailableError: the log is unavailable. The purges written so far remain.
    """
    through = today or datetime.fromtimestamp(parts.clock.now_ms() / 1000, UTC).date()
    count = 0
    for topic in sorted(await parts.store.topics() if topics is None else names_of(topics, what="topics")):
        async for due in parts.store.due(topic, through=through):
            await parts.views.topics.prepare_write(topic)
            topic_partition = await parts.log.partition_of(due.key)
            await parts.log.write(due.key, topic_partition, new_purge_of_due(due, writer=parts.writer))
            _log.info("wrote a purge for journal %s, which expired on %s", due.key, due.expire_on)
            count += 1
    return count
