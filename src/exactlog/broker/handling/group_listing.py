"""Lists all groups in slices, and lets other clients run between two slices.

Each loaded file leaves two groups, so a broker can have hundreds of thousands. A listing is therefore not a snapshot.
It has every group that exists from its start to its end, each exactly once.
"""

from asyncio.tasks import sleep
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from functools import partial
from itertools import batched

from msgspec import Struct

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.handling.coordinator_requests import FutureWaiter, read_latest
from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN
from exactlog.core.group.requests import GroupOverview
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError


class GroupSlice(Struct, frozen=True):
    """Some groups of one shard, in a committed state."""

    groups: Sequence[GroupOverview]
    idle_times_ms: Mapping[str, int]


async def list_in_slices(runners: Iterable[Runner], *, idle_at_ms: int | None = None) -> AsyncIterator[GroupSlice]:
    """Yield the groups of these shards. With `idle_at_ms`, add the idle times of those that have long been unused.

    Raises:
        KafkaError: a shard has stopped, or its state could not be committed.
    """
    for runner in runners:
        group_ids = runner.machine.group_ids()
        waiters = []
        for some in batched(group_ids, CHEAP_ENTRIES_PER_TURN, strict=False):
            waiters.append(waiter := FutureWaiter())
            read_latest(runner, partial(_read, some, idle_at_ms), waiter)
            await sleep(0)
        for waiter in waiters:  # only now, so that a busy shard's slices do not each wait for a commit of their own
            outcome = await waiter.outcome
            if isinstance(outcome, ErrorCode):
                raise KafkaError(outcome, f"cannot list the groups: {outcome.name}")
            assert isinstance(outcome, GroupSlice)
            yield outcome
            await sleep(0)


def _read(group_ids: Sequence[str], idle_at_ms: int | None, shard: GroupShard) -> GroupSlice:
    idle_times_ms = {} if idle_at_ms is None else shard.kept_idle_times_ms(group_ids, now_ms=idle_at_ms)
    return GroupSlice(shard.groups(group_ids), idle_times_ms)
