"""Lets concurrent callers share one request, without letting one caller's cancellation affect the others."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import nullcontext
from functools import partial
from typing import NamedTuple

from exactlog.concurrency.held_tasks import start_task
from exactlog.concurrency.outage_lock import Waiter, failed_request, gave_up_after


class Call[Item, Result](NamedTuple):
    """One caller's part of a request. Its outcome is done early if the caller is cancelled."""

    item: Item
    outcome: asyncio.Future[Result]

    def finish(self, outcome: Result | Exception) -> None:
        if self.outcome.done():
            return
        if isinstance(outcome, Exception):
            self.outcome.set_exception(outcome)
        else:
            self.outcome.set_result(outcome)


class _Group[Item, Result]:
    task: asyncio.Task[None]

    def __init__(self) -> None:
        self.calls: list[Call[Item, Result]] = []
        self.waiters: list[Waiter] = []  # one for each call
        self.weight = 0
        self.is_open = True


class SharedRequests[Item, Result]:
    """A caller joins only a request that is not sent yet, so the response is as recent as one of its own would be.

    Args:
        send: sends one request, and finishes its calls. Those that it has not finished get the error that it raises.
        is_ordered: send one request at a time, in order. Otherwise only callers of the same loop iteration share one.
        deadline_s: after a failed request, the callers that have waited this long fail too, as at an `OutageLock`.
        weight_max: the limit for the weights in one request. A heavier call gets its own.
    """

    def __init__(
        self,
        send: Callable[[Sequence[Call[Item, Result]]], Awaitable[None]],
        *,
        is_ordered: bool,
        deadline_s: float,
        weight_max: int = 0,
    ) -> None:
        self._send = send
        self._turn = asyncio.Lock() if is_ordered else nullcontext()
        self._weight_max = weight_max
        self._deadline_s = deadline_s
        self._callers = 0
        self._unsent: dict[_Group[Item, Result], None] = {}  # an ordered set
        self._last: _Group[Item, Result] | None = None

    async def call(self, item: Item, *, weight: int = 0) -> Result:
        """Return this item's result. The request is cancelled when all its callers are."""
        call: Call[Item, Result] = Call(item, asyncio.get_running_loop().create_future())
        self._callers += 1
        try:
            if self._callers > 1:
                return await self._join(call, weight)
            async with self._turn:  # a lone caller needs no task
                await self._request([call])
            return call.outcome.result()
        finally:
            self._callers -= 1

    async def _join(self, call: Call[Item, Result], weight: int) -> Result:
        group = self._last
        if group is None or not group.is_open or group.weight + weight > self._weight_max:
            group = self._last = _Group()
            self._unsent[group] = None
            group.task = start_task(self._run(group))
            group.task.add_done_callback(partial(self._on_ended, group))
        group.calls.append(call)
        group.waiters.append(Waiter())
        group.weight += weight
        try:
            return await call.outcome
        except asyncio.CancelledError:
            if all(each.outcome.done() for each in group.calls) and not group.task.cancelling():
                group.is_open = False
                group.task.cancel()
                await asyncio.wait([group.task])
            raise

    async def _run(self, group: _Group[Item, Result]) -> None:
        async with self._turn:
            group.is_open = False
            del self._unsent[group]
            try:
                await self._request([call for call in group.calls if not call.outcome.done()])
            except Exception as error:  # noqa: BLE001  the callers raise it
                for call in group.calls:
                    call.finish(error)

    async def _request(self, calls: Sequence[Call[Item, Result]]) -> None:
        if not calls:  # all have given up
            return
        try:
            await self._send(calls)
        except Exception as error:
            if (failure := failed_request(error)) is not None:
                for group in self._unsent:
                    for call, waiter in zip(group.calls, group.waiters, strict=True):
                        if waiter.gives_up(failure, self._deadline_s):
                            call.finish(gave_up_after(failure))
            raise

    def _on_ended(self, group: _Group[Item, Result], task: asyncio.Task[None]) -> None:
        self._unsent.pop(group, None)
        if self._last is group:
            self._last = None
        if task.cancelled():  # if callers remain, the event loop is closing
            for call in group.calls:
                call.outcome.cancel()
