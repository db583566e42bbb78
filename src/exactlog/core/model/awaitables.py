"""The result of a call that plain and async handlers share."""

from collections.abc import Generator
from typing import Final


class _Done:
    def __await__(self) -> Generator[None]:
        yield from ()


DONE: Final = _Done()
"""Awaiting it returns immediately. Unlike a coroutine, it does not warn if it is never awaited."""
