"""Runs long work for requests without stalling the event loop."""

import asyncio
from asyncio.tasks import sleep
from typing import Final

from exactlog.core.model.limits import LONG_WORK_BYTES_MAX
from exactlog.core.model.steps import Steps

JOBS_MAX: Final = 4
"""Each job may hold one decompressed batch. A connection runs one job at a time, so it cannot take every place."""


class LongWork:
    """Runs `Steps` on the event loop, serving other requests at each pause."""

    def __init__(self) -> None:
        self._slots = asyncio.Semaphore(JOBS_MAX)
        self._held_bytes = 0

    async def run_if_room[T](self, steps: Steps[T], *, held_bytes: int) -> T | None:
        """Like `run`, for a request that holds memory meanwhile. Return None if others hold too much already."""
        if self._held_bytes and self._held_bytes + held_bytes > LONG_WORK_BYTES_MAX:
            return None
        self._held_bytes += held_bytes
        try:
            return await self.run(steps)
        finally:
            self._held_bytes -= held_bytes

    async def run[T](self, steps: Steps[T]) -> T:
        async with self._slots:
            await sleep(0)  # a request may consist of many jobs that never pause
            try:
                step = next(steps)
                while True:
                    try:
                        result = await (sleep(0) if step is None else asyncio.to_thread(step))
                    except Exception as error:  # noqa: BLE001  the generator handles it or raises it again
                        step = steps.throw(error)
                    else:
                        step = steps.send(result)
            except StopIteration as finished:
                value: T = finished.value
                return value
            finally:
                steps.close()  # A cancelled job frees its batch now.
