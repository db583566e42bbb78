"""Makes a timeout expire at the n-th `await` that suspends any task of the event loop, without a timer."""

import asyncio
import math
from collections.abc import Coroutine

import anyio


class AwaitPoints:
    """Counts the steps of the tasks that are created from now on, because a call often hands its work to others."""

    def __init__(self):
        self._left = math.inf
        self._expire = None
        asyncio.get_running_loop().set_task_factory(self._new_task)

    async def time_out(self, work, *, point, library):
        """Return whether the call raised `TimeoutError`. Any other exception is raised."""
        self._left = point
        task = asyncio.create_task({"asyncio": self._under_asyncio, "anyio": self._under_anyio}[library](work))
        await asyncio.wait([task])
        assert not task.cancelled(), f"at point {point}, the timeout ended the caller's task"
        if isinstance(task.exception(), TimeoutError):
            return True
        task.result()
        return False

    @property
    def was_reached(self):
        """Whether the last call had as many points as were requested."""
        return self._left < 0

    async def _under_asyncio(self, work):
        async with asyncio.timeout(None) as timeout:
            await self._armed(work, lambda: timeout.reschedule(0))
        assert not timeout.expired(), "the call has swallowed its cancellation"

    async def _under_anyio(self, work):
        with anyio.fail_after(None) as scope:
            await self._armed(work, lambda: setattr(scope, "deadline", -math.inf))

    async def _armed(self, work, expire):
        self._expire = expire
        try:
            await work
        finally:
            self._expire = None

    def _new_task(self, loop, work, **options):
        return asyncio.Task(_Counted(work, self._count), loop=loop, **options)

    def _count(self):
        if self._expire is not None:
            self._left -= 1
            if self._left == -1:
                self._expire()


class _Counted(Coroutine):
    def __init__(self, work, count):
        self._work = work
        self._count = count

    def send(self, value):
        try:
            return self._work.send(value)
        finally:
            self._count()

    def throw(self, *error):
        return self._work.throw(*error)

    def __await__(self):
        return self._work.__await__()

    def __getattr__(self, name):
        return getattr(self._work, name)
