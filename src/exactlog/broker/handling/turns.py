"""Lets a handler with many entries give way to other connections."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Final, TypeVar

T = TypeVar("T")

ENTRIES_PER_TURN: Final = 16


async def in_turns(entries: Iterable[T]) -> AsyncIterator[T]:
    """Yield the entries, and return to the event loop after every few."""
    for number, entry in enumerate(entries, 1):
        yield entry
        if number % ENTRIES_PER_TURN == 0:
            await asyncio.sleep(0)
