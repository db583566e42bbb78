"""Resolves command-line positions to partition offsets."""

from collections import defaultdict, deque
from collections.abc import Collection, Mapping

from exactlog.cli.arguments.positions import AtOffset, AtTime, End, Position, Start
from exactlog.client.offset_reset import TO_END, TO_START, ResetTarget
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition


async def find_partitions(client: Client, topic: str, partitions: Collection[int]) -> list[TopicPartition]:
    """Return the given partitions of a topic, or all of them if `partitions` is empty.

    Raises:
        NotFoundError: the topic or one of the partitions does not exist.
    """
    described = await client.describe_topic(topic, configs="none")
    known = [partition.partition for partition in described.partitions]
    if missing := set(partitions).difference(known):
        raise NotFoundError(
            f"topic {topic} has no partition {min(missing)}",
            hint=f"The topic has {len(known)} partition(s), numbered from 0.",
        )
    return [TopicPartition(topic, partition) for partition in partitions or known]


async def starts_of(client: Client, topic_partitions: Collection[TopicPartition]) -> dict[TopicPartition, Offset]:
    """Return the log start offset of each partition."""
    return await _offsets_at(client, EARLIEST, topic_partitions)


async def ends_of(
    client: Client, topic_partitions: Collection[TopicPartition], *, isolation: IsolationLevel
) -> dict[TopicPartition, Offset]:
    """Return the offset after the last readable record of each partition."""
    return await _offsets_at(client, LATEST, topic_partitions, isolation=isolation)


async def resolve(
    client: Client, position: Position, ends: Mapping[TopicPartition, Offset]
) -> dict[TopicPartition, Offset]:
    """Return the offset of `position` in each partition, given the partitions' current end offsets."""
    match position:
        case Start():
            return await starts_of(client, ends)
        case End():
            return dict(ends)
        case AtOffset(offset=offset):
            return dict.fromkeys(ends, offset)
        case AtTime(timestamp_ms=timestamp_ms):
            found = await client.list_offsets(dict.fromkeys(ends, timestamp_ms))
            return {
                topic_partition: ends[topic_partition] if listed.offset is None else listed.offset
                for topic_partition, listed in found.items()
            }


async def starts_of_last(
    client: Client, count: int, ends: Mapping[TopicPartition, Offset], *, isolation: IsolationLevel, has_control: bool
) -> dict[TopicPartition, Offset]:
    """Return the offset of each partition's `count`th record before `ends`, or its log start if it has fewer.

    Markers, aborted records and compaction leave gaps in the offsets, so this reads backwards in growing steps.
    """
    oldest = await starts_of(client, ends)
    starts = {topic_partition: max(end, oldest[topic_partition]) for topic_partition, end in ends.items()}
    missing = dict.fromkeys(ends, count)
    step = count
    while uppers := {where: at for where, at in starts.items() if missing[where] and at > oldest[where]}:
        lowers = {where: Offset(max(oldest[where], at - step)) for where, at in uppers.items()}
        found: defaultdict[TopicPartition, deque[Offset]] = defaultdict(lambda: deque(maxlen=count))
        async for one in client.consume(lowers, ends=uppers, isolation=isolation, include_control=has_control):
            found[one.topic_partition].append(one.record.offset)
        for where, lower in lowers.items():
            taken = min(missing[where], len(found[where]))
            missing[where] -= taken
            starts[where] = lower if missing[where] else found[where][-taken]
        step *= 4
    return starts


async def _offsets_at(
    client: Client,
    time: TimestampMs,
    topic_partitions: Collection[TopicPartition],
    *,
    isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
) -> dict[TopicPartition, Offset]:
    found = await client.list_offsets(dict.fromkeys(topic_partitions, time), isolation=isolation)
    return {
        topic_partition: Offset(0) if listed.offset is None else listed.offset
        for topic_partition, listed in found.items()
    }


def reset_target(position: Position) -> ResetTarget:
    match position:
        case Start():
            return TO_START
        case End():
            return TO_END
        case AtOffset(offset=offset):
            return ResetTarget(offset=offset)
        case AtTime(timestamp_ms=timestamp_ms):
            return ResetTarget(timestamp_ms=timestamp_ms)
