"""Lets a handler with many entries give way to other connections."""

from asyncio.tasks import sleep
from collections.abc import AsyncIterator, Iterable
from typing import Final

ENTRIES_PER_TURN: Final = 16
CHEAP_ENTRIES_PER_TURN: Final = 1_000
"""For entries that take about 10 microseconds each."""


async def in_turns[T](entries: Iterable[T], per_turn: int = ENTRIES_PER_TURN) -> AsyncIterator[T]:
    """Yield the entries, and return to the event loop after every few."""
    for number, entry in enumerate(entries, 1):
        yield entry
        if number % per_turn == 0:
            await sleep(0)
