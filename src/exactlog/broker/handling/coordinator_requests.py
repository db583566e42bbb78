"""Helpers that submit a request to a coordinator shard and turn its result into a response."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

from msgspec import Struct

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.coordinator.machine import Machine
from exactlog.broker.coordinator.shard_runner import ShardRunner
from exactlog.broker.coordinator.shards import Shards
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.decisions import Decision, Outcome, PendingResponse, Waiter
from exactlog.core.model.error_code import ErrorCode

type Later = Coroutine[None, None, None] | None
"""A coroutine that the caller must await, or None if the request was already submitted."""

type Decide[AnyMachine: Machine] = Callable[[AnyMachine, Waiter, int], Decision]
"""Runs a request on a state machine, given the waiter and the time in milliseconds since 1970."""


class RequestWaiter(Struct, eq=False):
    """A request that waits for one decision."""

    _context: RequestContext
    _respond: Callable[[Any], Message]
    _reject: Callable[[ErrorCode], Message]

    def respond(self, outcome: Outcome) -> None:
        """Send the response."""
        self._context.finish(lambda: self._context.respond(self._respond(outcome)))

    def fail(self, error_code: ErrorCode) -> None:
        """Send an error response."""
        self._context.finish(lambda: self._context.respond(self._reject(error_code)))


def submit_to_group(group_id: str, context: RequestContext, decide: Decide[GroupShard], waiter: Waiter) -> Later:
    """Submit a request to the group's shard, as `submit_to_shard` does."""
    return submit_to_shard(context.broker.groups, group_id, decide, waiter)


def submit_to_shard[AnyMachine: Machine](
    shards: Shards[AnyMachine], key: str, decide: Decide[AnyMachine], waiter: Waiter
) -> Later:
    """Submit a request to the shard that owns `key`. If the shard is not loaded, return a coroutine that does so."""
    runner = shards.find(key)
    if runner is None:
        return _submit_when_loaded(shards, key, decide, waiter)
    runner.decide(lambda machine, now_ms: decide(machine, waiter, now_ms), request_waiter=waiter)
    return None


async def _submit_when_loaded[AnyMachine: Machine](
    shards: Shards[AnyMachine], key: str, decide: Decide[AnyMachine], waiter: Waiter
) -> None:
    runner = await shards.load(key)
    if isinstance(runner, ErrorCode):
        waiter.fail(runner)
    else:
        runner.decide(lambda machine, now_ms: decide(machine, waiter, now_ms), request_waiter=waiter)


class Slot:
    """One of several outcomes that a request waits for."""

    def __init__(self, collector: OutcomeCollector, index: int) -> None:
        self._collector = collector
        self._index = index

    def respond(self, outcome: Outcome) -> None:
        self._collector.put(self._index, outcome)

    def fail(self, error_code: ErrorCode) -> None:
        self._collector.put(self._index, error_code)


class OutcomeCollector:
    """Collects several outcomes, each a value or an error code, and responds when all have arrived."""

    def __init__(
        self, count: int, context: RequestContext, respond: Callable[[Sequence[Outcome | ErrorCode]], Message]
    ) -> None:
        self._outcomes: list[Outcome | ErrorCode] = [ErrorCode.UNKNOWN_SERVER_ERROR] * count
        self._missing = count
        self._context = context
        self._respond = respond
        if not count:
            context.respond(respond(()))

    @property
    def slots(self) -> list[Slot]:
        """A waiter for each outcome. Storing them here would keep the request in a reference cycle."""
        return [Slot(self, index) for index in range(len(self._outcomes))]

    def put(self, index: int, outcome: Outcome | ErrorCode) -> None:
        """Store one outcome, and respond if it was the last."""
        self._outcomes[index] = outcome
        self._missing -= 1
        if not self._missing:
            self._context.finish(lambda: self._context.respond(self._respond(self._outcomes)))


class FutureWaiter:
    """An outcome that an asynchronous handler awaits, so that it can build a long response in turns."""

    def __init__(self) -> None:
        self.outcome: asyncio.Future[Outcome | ErrorCode] = asyncio.get_running_loop().create_future()

    def respond(self, outcome: Outcome | ErrorCode) -> None:
        if not self.outcome.done():  # shutdown may have cancelled the handler
            self.outcome.set_result(outcome)

    def fail(self, error_code: ErrorCode) -> None:
        self.respond(error_code)


def read_latest(runner: Runner, read: Callable[[GroupShard], Struct], waiter: Waiter) -> None:
    """Read the shard's latest state now, and respond once that state is committed."""
    runner.decide(lambda shard, _: Decision(responses=(PendingResponse(waiter, read(shard)),)), request_waiter=waiter)


def read_when_committed[AnyMachine: Machine](
    runner: ShardRunner[AnyMachine], read: Callable[[AnyMachine], Struct], waiter: Waiter
) -> None:
    """Wait until all earlier writes are committed, then read the committed state."""

    def on_committed(error: ErrorCode) -> None:
        if error is ErrorCode.NONE:
            waiter.respond(read(runner.machine))
        else:
            waiter.fail(error)

    runner.when_committed(on_committed)
