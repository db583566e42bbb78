"""Observes a consumer group from inside the broker, for `wait_until_consumed`, `wait_for_assignment` and the sweep."""

import asyncio
from asyncio.tasks import sleep
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Final, NamedTuple

from exactlog.broker.faults.request_names import names_of
from exactlog.broker.faults.response_faults import ResponseFaults
from exactlog.broker.services import BrokerServices
from exactlog.broker.topics.topic_registry import Topic
from exactlog.client.ports import Client, IsolationLevel
from exactlog.core.codec.message_schema import Message
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.ids import Offset, TopicPartition
from exactlog.core.protocol.consumer_protocol_format import decode_assignment
from exactlog.storage.partition.partition_log import PartitionLog

_POLL_S: Final = 0.02
_FIRST_FETCH_TIMEOUT_S: Final = 2.0
"""A consumer that is paused or is not polled never fetches."""
_OPEN_STATES: Final = frozenset({"Ongoing", "PrepareCommit", "PrepareAbort"})


class Member(NamedTuple):
    client_id: str
    partitions: frozenset[TopicPartition]
    is_share_consumer: bool = False


class GroupProgress(NamedTuple):
    """A group at one moment. `uncommitted` may consist of markers and aborted records only."""

    state: str
    members: list[Member]
    committed_total: int
    uncommitted: dict[TopicPartition, range]
    unavailable: list[str]
    open_transactions: list[str]

    @property
    def is_assigned(self) -> bool:
        return self.state == "Stable" and any(member.partitions for member in self.members)


async def observe(services: BrokerServices, group: str, topics: Sequence[str] = ()) -> GroupProgress:
    await services.groups.load_all()
    await services.transactions.load_all()
    for topic in filter(None, map(services.topics.by_name, topics)):
        for index in range(topic.partition_count):
            await services.topics.open(topic.name, index)
    # Nothing below awaits, so all facts are of the same moment.
    runner = services.groups.find(group)
    shard = None if runner is None else runner.machine
    committed_total = 0
    uncommitted = {}
    unavailable = [f"topic {name} does not exist" for name in topics if services.topics.by_name(name) is None]
    for topic in filter(None, map(services.topics.by_name, topics)):
        for index in range(topic.partition_count):
            log = services.topics.partition(topic.name, index)
            if not isinstance(log, PartitionLog):
                unavailable.append(f"{topic.name}-{index} is offline")
                continue
            committed = 0 if shard is None else _committed_offset(shard, group, topic, index)
            committed_total += committed
            if offsets := range(max(committed, log.log_start_offset), log.high_watermark):
                uncommitted[log.topic_partition] = offsets
    states = {each.group_id: each.state for each in ([] if shard is None else shard.groups())}
    members = [] if shard is None else list(_members(services, shard, group))
    open_ids = [each.transactional_id for each in services.transactions.descriptions() if each.state in _OPEN_STATES]
    return GroupProgress(states.get(group, "unknown"), members, committed_total, uncommitted, unavailable, open_ids)


def _committed_offset(shard: GroupShard, group: str, topic: Topic, index: int) -> int:
    if shard.shares is not None and group in shard.shares.groups:
        window = shard.shares.groups[group].windows.get(topic.topic_id, {}).get(index)
        return 0 if window is None else window.start_offset
    committed = shard.offsets(group).get(TopicPartition(topic.name, index))
    return 0 if committed is None else committed.offset


def _members(services: BrokerServices, shard: GroupShard, group: str) -> Iterator[Member]:
    if (classic := shard.describe(group)) is not None:
        for member in classic.members:
            assigned = decode_assignment(member.assignment) if classic.protocol_type == "consumer" else ()
            yield Member(member.client_id, frozenset(assigned))
    elif (consumers := shard.describe_consumer_group(group)) is not None:
        for consumer in consumers.members:
            topics = filter(None, map(services.topics.by_id, consumer.target))
            partitions = (
                TopicPartition(each.name, index) for each in topics for index in consumer.target[each.topic_id]
            )
            yield Member(consumer.metadata.client_id, frozenset(partitions))
    elif shard.shares is not None and (workers := shard.shares.groups.get(group)) is not None:
        # A share group has a window, which fixes where it starts, in each partition that it was assigned.
        topics = filter(None, map(services.topics.by_id, workers.windows))
        shared = frozenset(
            TopicPartition(each.name, index) for each in topics for index in workers.windows[each.topic_id]
        )
        yield from (Member(worker.client_id, shared, is_share_consumer=True) for worker in workers.members.values())


async def remaining_work(progress: GroupProgress, connect: Callable[[], Client]) -> list[str]:
    """Return the reasons why the topics are not consumed yet."""
    reasons = [*progress.unavailable, *(f"the transaction of {each} is open" for each in progress.open_transactions)]
    if not progress.uncommitted:
        return reasons
    async with connect() as client:
        for partition, offsets in progress.uncommitted.items():
            # A read_committed fetch would wait for an open transaction.
            if progress.open_transactions or await _has_records(client, partition, offsets):
                name = f"{partition.topic}-{partition.partition}"
                reasons.append(f"{name} is committed up to offset {offsets.start}, and ends at {offsets.stop}")
    return reasons


async def _has_records(client: Client, partition: TopicPartition, offsets: range) -> bool:
    starts = {partition: Offset(offsets.start)}
    ends = {partition: Offset(offsets.stop)}
    return (
        await anext(client.consume_lists(starts, ends=ends, isolation=IsolationLevel.READ_COMMITTED), None) is not None
    )


async def wait_until_consumed(
    services: BrokerServices, connect: Callable[[], Client], group: str, topics: Sequence[str], *, timeout_s: float
) -> None:
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    progress = await observe(services, group, topics)
    while reasons := await remaining_work(progress, connect):
        checked = progress
        while progress == checked:
            if now() >= deadline:
                summary = f"group {group} has not consumed {', '.join(topics)} after {timeout_s:g} s"
                raise TimeoutError("\n  ".join([summary, *reasons, _describe(progress)]))
            await sleep(_POLL_S)
            progress = await observe(services, group, topics)


async def wait_for_assignment(
    services: BrokerServices, faults: ResponseFaults, group: str, *, members: int | None, timeout_s: float
) -> None:
    now = asyncio.get_running_loop().time
    deadline = now() + timeout_s
    progress = await observe(services, group)
    while not (progress.is_assigned and members in {None, len(progress.members)}):
        if now() >= deadline:
            wanted = "" if members is None else f" for {members} members"
            raise TimeoutError(f"group {group} has no assignment{wanted} after {timeout_s:g} s; {_describe(progress)}")
        await sleep(_POLL_S)
        progress = await observe(services, group)
    await _wait_for_fetches(services, faults, [member for member in progress.members if not member.is_share_consumer])


async def _wait_for_fetches(services: BrokerServices, faults: ResponseFaults, members: Sequence[Member]) -> None:
    """Wait until the members fetch. Before that, one that starts at the latest offset could still miss a new record."""
    unfetched = {(member.client_id, *partition) for member in members for partition in member.partitions}

    def note(client_id: str, request: Message) -> bool:
        for key, index in names_of(request).partitions:
            topic = services.topics.by_name(key) if isinstance(key, str) else services.topics.by_id(key)
            if topic is not None:
                unfetched.discard((client_id, topic.name, index))
        return False

    now = asyncio.get_running_loop().time
    deadline = now() + _FIRST_FETCH_TIMEOUT_S
    with ExitStack() as observers:
        for client_id in {member.client_id for member in members}:
            observers.enter_context(faults.delay("Fetch", 0, client_id=client_id, when=partial(note, client_id)))
        while unfetched and now() < deadline:
            await sleep(_POLL_S)


def _describe(progress: GroupProgress) -> str:
    count = sum(len(member.partitions) for member in progress.members)
    return f"the group is {progress.state}, with {len(progress.members)} members and {count} assigned partitions"
