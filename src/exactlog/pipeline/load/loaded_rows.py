"""Finds out whether a load's rows have expired.

`--new` may load an unchanged file again only if none of its rows is left, because those would be doubled. So a load
records an offset after its rows in each partition, and every one of those partitions must start at or after it.
"""

from collections.abc import Mapping

from exactlog.client.ports import EARLIEST, LATEST, Client
from exactlog.client.transactions import SharedTransaction
from exactlog.core.model.ids import TimestampMs, TopicPartition


async def end_offsets(client: Client, topic: str, written_by: SharedTransaction | None) -> dict[int, int]:
    """Return the ends of the partitions to which an open transaction has written, or without one, of all."""
    partitions = [TopicPartition(topic, index) for index in range(await client.partition_count(topic))]
    if written_by is not None:
        producers = await client.describe_producers(partitions)
        own_id = written_by.producer_id
        partitions = [
            name
            for name in partitions
            if any(each.producer_id == own_id and each.txn_start_offset is not None for each in producers[name])
        ]
    return await _offsets(client, partitions, LATEST)


async def have_expired(client: Client, *, topic: str, ends: Mapping[int, int] | None) -> bool:
    """Return whether all records before these offsets are deleted. Without offsets, the whole topic must be empty."""
    ends = ends or await end_offsets(client, topic, None)
    starts = await _offsets(client, [TopicPartition(topic, index) for index in ends], EARLIEST)
    return all(starts[index] >= end for index, end in ends.items())


async def _offsets(client: Client, partitions: list[TopicPartition], time_ms: TimestampMs) -> dict[int, int]:
    listed = await client.list_offsets(dict.fromkeys(partitions, time_ms))
    return {name.partition: found.offset or 0 for name, found in listed.items()}
