"""Lets calls that have begun together end a stage together, so that they can share the next one."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

STALL_S: Final = 2.0
"""A cohort stops waiting if none of its calls has ended the stage for this long. One may be waiting for another."""


class _Cohort:
    def __init__(self) -> None:
        self.running = 0
        self.released = asyncio.Event()
        self._stall: asyncio.TimerHandle | None = None

    def leave(self) -> None:
        self.running -= 1
        if self._stall is not None:
            self._stall.cancel()
        if self.running:
            self._stall = asyncio.get_running_loop().call_later(STALL_S, self.released.set)
        else:
            self.released.set()


class Cohorts:
    """A cohort admits calls until the first has ended the stage, so a steady stream of calls delays none for long."""

    def __init__(self) -> None:
        self._open = _Cohort()

    @asynccontextmanager
    async def stage(self) -> AsyncIterator[None]:
        """Run a block, and then wait for the blocks of the cohort's other calls. An error is raised immediately."""
        cohort = self._open
        cohort.running += 1
        try:
            yield
        finally:
            if cohort is self._open:
                self._open = _Cohort()
            cohort.leave()
        await cohort.released.wait()
