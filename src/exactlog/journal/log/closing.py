"""Like `contextlib.aclosing`, but for any async iterator."""

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import asynccontextmanager


@asynccontextmanager
async def closing[Item](items: AsyncIterator[Item]) -> AsyncIterator[AsyncIterator[Item]]:
    """Yield the iterator. On exit close it if it is a generator, so that its resources are released immediately."""
    try:
        yield items
    finally:
        if isinstance(items, AsyncGenerator):
            await items.aclose()
