"""Reads the committed offsets of all consumer groups from the coordinators' memory.

A broker can have many thousands of idle groups, so a Kafka request for each is too slow. This applies the permissions
of OffsetFetch and of the requests that describe a group.
"""

from collections.abc import Callable, Container
from functools import cache, partial
from heapq import heappop, heappush
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.broker.handling.turns import CHEAP_ENTRIES_PER_TURN, in_turns
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import ZERO_UUID, TopicPartition
from exactlog.http.caller import Caller

GROUPS_PER_TURN: Final = 64


class GroupPositions(Struct, frozen=True, gc=False):
    """A consumer group, with its offsets in the topics that the caller may describe.

    Attributes:
        member_count: None if the caller may not see the members, because they read a hidden topic.
        committed_at_ms: the time of its newest commit.
    """

    group: str
    member_count: int | None
    committed_at_ms: int
    offsets: dict[TopicPartition, int]


async def group_positions(
    caller: Caller, *, with_sinks: bool = False, without: Container[str] = ()
) -> list[GroupPositions]:
    """Return the consumer groups that the caller may describe, in no order. Share groups are not included.

    Args:
        with_sinks: also read the records of sinks and loads, whose offsets are not positions.
        without: the groups to leave out.
    """
    ids_of = cache(partial(_visible_ids, caller))
    found = []
    async for shard in in_turns(await group_shards(caller), 1):
        member_counts = {
            each.group_id: len(each.members)
            async for each in in_turns(
                [*shard.classic_groups, *(shard.sink_records if with_sinks else ())], CHEAP_ENTRIES_PER_TURN
            )
            if each.group_id not in without
        }
        member_counts |= {
            each.group_id: len(each.members) for each in shard.consumer_groups if each.group_id not in without
        }
        async for group_id, count in in_turns(member_counts.items(), GROUPS_PER_TURN):
            if shard.has_group(group_id) and caller.allows(Operation.DESCRIBE, ResourceType.GROUP, group_id):
                is_hidden = count and _reads_hidden_topic(caller, shard, group_id)
                found.append(_positions(shard, group_id, None if is_hidden else count, ids_of))
    return found


async def abandoned_groups(caller: Caller, *, except_newest: int) -> set[str]:
    """Return the ordinary groups that have been idle for a week, apart from this many that were used last."""
    now_ms = caller.services.clock.now_ms()
    newest: list[tuple[int, str]] = []
    found = set()
    for shard in await group_shards(caller):
        group_ids = [each.group_id for each in shard.classic_groups] + [each.group_id for each in shard.consumer_groups]
        async for group_id in in_turns(group_ids, CHEAP_ENTRIES_PER_TURN):
            if idle_ms := shard.abandoned_ms(group_id, now_ms=now_ms):
                heappush(newest, (-idle_ms, group_id))
                if len(newest) > except_newest:
                    found.add(heappop(newest)[1])
    return found


async def share_group_ids(caller: Caller) -> list[str]:
    """Return the share groups that the caller may describe, sorted by name."""
    return sorted(
        group_id
        for shard in await group_shards(caller)
        if shard.shares is not None
        for group_id in shard.shares.groups
        if caller.allows(Operation.DESCRIBE, ResourceType.GROUP, group_id)
    )


async def group_shards(caller: Caller) -> list[GroupShard]:
    """Return the state of all group coordinators, loading it if necessary."""
    runners = await caller.services.groups.load_all()
    if isinstance(runners, ErrorCode):
        raise KafkaError(runners, f"cannot list the groups: {runners.name}")
    return [runner.machine for runner in runners]


def _visible_ids(caller: Caller, name: str) -> tuple[UUID, ...]:
    """Return the topic ids of the offsets to show. Another id belongs to a deleted topic of the same name."""
    topic = caller.services.topics.by_name(name)
    return (topic.topic_id, ZERO_UUID) if topic is not None and caller.may_describe(name) else ()


def _positions(
    shard: GroupShard, group_id: str, member_count: int | None, ids_of: Callable[[str], tuple[UUID, ...]]
) -> GroupPositions:
    stored = shard.offsets(group_id)
    return GroupPositions(
        group_id,
        member_count,
        max((each.commit_timestamp_ms for each in stored.values()), default=0),
        {key: each.offset for key, each in stored.items() if each.offset >= 0 and each.topic_id in ids_of(key.topic)},
    )


def _reads_hidden_topic(caller: Caller, shard: GroupShard, group_id: str) -> bool:
    """Return whether ConsumerGroupDescribe would reject the caller. A classic group has no such rule."""
    if caller.services.allows_everything or (group := shard.describe_consumer_group(group_id)) is None:
        return False
    topic_ids = {topic_id for member in group.members for topic_id in (*member.assignment.owned, *member.target)}
    topics = map(caller.services.topics.by_id, topic_ids)
    return any(topic is not None and not caller.may_describe(topic.name) for topic in topics)
