"""Resolves command-line positions to partition offsets."""

from collections.abc import Collection, Mapping

from exactlog.cli.arguments.positions import AtOffset, AtTime, End, Position, Start
from exactlog.client.ports import EARLIEST, LATEST, Client, IsolationLevel
from exactlog.core.model.errors import NotFoundError
from exactlog.core.model.ids import Offset, TimestampMs, TopicPartition


async def find_partitions(client: Client, topic: str, partitions: Collection[int]) -> list[TopicPartition]:
    """Return the given partitions of a topic, or all of them if `partitions` is empty.

    Raises:
        NotFoundError: the topic or one of the partitions does not exist.
    """
    described = await client.describe_topic(topic)
    known = [partition.partition for partition in described.partitions]
    for partition in partitions:
        if partition not in known:
            raise NotFoundError(
                f"topic {topic} has no partition {partition}",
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
