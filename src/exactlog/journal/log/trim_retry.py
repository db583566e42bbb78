"""Repeats a read that a trim has overtaken.

A read takes its first offset from the store's pointer or from the log start, and fetches later. A trim in between makes
the fetch fail, although nothing is lost. So `HeadLost` is reported only if newer facts confirm it.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from exactlog.core.journal.errors import HeadLost, JournalBusyError
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.action_log import ActionLog
from exactlog.journal.store_ports import EventualJournal

_ATTEMPTS_MAX: Final = 10


async def retry_after_trim[Result](
    read: Callable[[], Awaitable[Result]], *, is_lost: Callable[[], Awaitable[bool]]
) -> Result:
    """Return the result of `read`, which must determine its first offset in each attempt.

    Raises:
        HeadLost: `read` has raised it, and `is_lost` has confirmed it afterwards.
        Retriable: another trim has overtaken each attempt.
    """
    for _ in range(_ATTEMPTS_MAX):
        try:
            return await read()
        except HeadLost:
            if await is_lost():
                raise
    raise JournalBusyError(
        f"the topic was trimmed during each of {_ATTEMPTS_MAX} attempts to read it",
        hint="no record is lost; try again, and trim less often",
    )


async def store_lacks_records(log: ActionLog, store: EventualJournal, partitions: Iterable[TopicPartition]) -> bool:
    """Return whether one of the partitions has deleted records that the store has not replicated."""
    for topic_partition in partitions:
        log_start = await log.start(topic_partition)  # first, because an older pointer could be behind a safe trim
        pointer = await store.pointer(topic_partition)
        if log_start > (0 if pointer is None else pointer.offset + 1):
            return True
    return False
