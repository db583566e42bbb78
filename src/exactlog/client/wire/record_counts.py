"""Requests the number of records in an offset range, which only an exactlog broker reports."""

from functools import partial
from typing import Final

from exactlog.client.ports import LATEST, ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import retry
from exactlog.core.model.authorization import Operation
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from exactlog.core.security.needs import on_topic

_OFFSETS_PER_REQUEST: Final = 500_000
"""Keeps a request within its timeout, even if each record is a batch."""


async def request_record_count(
    cluster: Cluster, settings: ClientSettings, name: TopicPartition, offsets: range, isolation: IsolationLevel
) -> int | None:
    """Return how many records a consumer gets from a range, or None if the broker does not report that."""
    what = f"count the records of {name}"
    total = 0
    for start in range(0, len(offsets), _OFFSETS_PER_REQUEST):
        some = offsets[start : start + _OFFSETS_PER_REQUEST]
        count = await retry(what, partial(_attempt, cluster, name, some, isolation, what), settings)
        if count < 0:
            return None
        total += count
    return total


async def _attempt(cluster: Cluster, name: TopicPartition, offsets: range, isolation: IsolationLevel, what: str) -> int:
    cluster.forget(name.topic)  # The leader may have changed since the last attempt.
    connection = await cluster.connection_to(await cluster.leader_of(name))
    part = ListOffsetsPartition(
        partition_index=name.partition, timestamp=LATEST, count_from=offsets.start, count_to=offsets.stop
    )
    topics = (ListOffsetsTopic(name=name.topic, partitions=(part,)),)
    request = ListOffsetsRequest(replica_id=-1, isolation_level=isolation, topics=topics)
    version = connection.versions.pick(ApiKey.LIST_OFFSETS)
    response = await connection.request(request, ListOffsetsResponse, version=version)
    results = [result for topic in response.topics for result in topic.partitions]
    for result in results:
        check(result.error_code, what, needs=[on_topic(Operation.DESCRIBE, name.topic)])
    return results[0].record_count if results else -1
