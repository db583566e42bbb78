"""Starts a read again after a concurrent delete, purge or erasure has removed events of its view."""

from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Final

from exactlog.core.journal.errors import JournalBusyError, JournalDeleted, Retriable
from exactlog.core.journal.keys import JournalKey
from exactlog.journal.log.closing import closing

_ATTEMPTS_MAX: Final = 20


async def retry_after_delete[Result](key: JournalKey, read: Callable[[], Awaitable[Result]]) -> Result:
    """Return the result of `read`, which must load a new view in each attempt. Raises `Retriable`."""
    for _ in range(_ATTEMPTS_MAX):
        with suppress(JournalDeleted):
            return await read()
    raise _always_overtaken(key)


async def restart_after_delete[Result](
    key: JournalKey, read: Callable[[], AsyncIterator[Result]]
) -> AsyncIterator[Result]:
    """Yield the items of `read`. Once it has yielded one, it cannot start again, and `JournalDeleted` is raised."""
    has_yielded = False
    for _ in range(_ATTEMPTS_MAX):
        try:
            async with closing(read()) as items:
                async for item in items:
                    has_yielded = True
                    yield item
        except JournalDeleted:
            if has_yielded:
                raise
        else:
            return
    raise _always_overtaken(key)


def _always_overtaken(key: JournalKey) -> Retriable:
    return JournalBusyError(
        f"cannot read journal {key}: other writers deleted its events during each of {_ATTEMPTS_MAX} attempts",
        hint="try again, and delete or purge less often",
    )
