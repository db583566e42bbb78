"""Groups the records that a handler has sent into requests, and keeps their order within each partition.

A request has the records of one topic, and either one partition or none, in which case the keys select them. Suppose
that a handler sends A by key, B to partition 0, and C by key, and that the keys select partition 0 too. Two requests
would then store A, C, B. So if any record of a topic names its partition, the others get theirs here.
"""

import random
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from exactlog.client.ports import Client
from exactlog.client.wire.partitioner import StickyPartitioner
from exactlog.client.wire.record_distributor import choose_partitions
from exactlog.core.journal.errors import JournalInputError
from exactlog.core.record.batch_builder import NewRecord


class SentRecord(NamedTuple):
    """A record, and the partition that its sender has named."""

    record: NewRecord
    partition: int | None


async def by_request(
    client: Client, sent: Mapping[str, Sequence[SentRecord]]
) -> dict[tuple[str, int | None], list[NewRecord]]:
    """Return the records by topic and partition. Raise `JournalInputError` if one names a missing partition."""
    requests: dict[tuple[str, int | None], list[NewRecord]] = {}
    for topic, of_topic in sent.items():
        for each, partition in zip(of_topic, await _partitions_of(client, topic, of_topic), strict=True):
            requests.setdefault((topic, partition), []).append(each.record)
    return requests


async def _partitions_of(client: Client, topic: str, sent: Sequence[SentRecord]) -> Sequence[int | None]:
    highest = max((each.partition for each in sent if each.partition is not None), default=None)
    if highest is None:
        return [None] * len(sent)
    count = await client.partition_count(topic)
    if highest >= count:  # that count is cached, and the topic may have grown
        count = len((await client.describe_topic(topic, configs="none")).partitions)
    if highest >= count:
        raise JournalInputError(
            f"cannot send to partition {highest} of topic {topic}, whose last partition is {count - 1}",
            hint="add partitions to the topic, or omit partition so that the key selects one",
        )
    sticky = StickyPartitioner(random.randrange(count))  # noqa: S311  spreads load; not a secret
    unassigned = [each.record for each in sent if each.partition is None]
    chosen = iter(choose_partitions(unassigned, sticky, every=range(count), available=range(count)))
    return [next(chosen) if each.partition is None else each.partition for each in sent]
