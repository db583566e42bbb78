"""Requests the commit spans of records, which only an exactlog broker reports."""

from collections.abc import Sequence
from functools import partial
from itertools import batched

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import retry
from exactlog.core.log.commit_spans import UNKNOWN_SPAN, CommitSpan
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    FIRST_VERSION_WITH_SPANS,
    SPANS_PER_REQUEST_MAX,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from exactlog.core.security.needs import on_topic


async def request_commit_spans(
    cluster: Cluster, settings: ClientSettings, name: TopicPartition, offsets: Sequence[int]
) -> list[CommitSpan]:
    """Return the span of each offset. All are `UNKNOWN_SPAN` if the broker does not report spans."""
    what = f"read the commit times of {name}"
    spans: list[CommitSpan] = []
    for some in batched(offsets, SPANS_PER_REQUEST_MAX, strict=False):
        found = await retry(what, partial(_attempt, cluster, name, some, what), settings)
        if len(found) != len(some):
            return [UNKNOWN_SPAN] * len(offsets)
        spans += found
    return spans


async def _attempt(cluster: Cluster, name: TopicPartition, offsets: tuple[int, ...], what: str) -> list[CommitSpan]:
    cluster.forget(name.topic)  # The leader may have changed since the last attempt.
    connection = await cluster.connection_to(await cluster.leader_of(name))
    try:
        version = connection.versions.pick(ApiKey.OFFSET_FOR_LEADER_EPOCH, at_least=FIRST_VERSION_WITH_SPANS)
    except UnsupportedError:
        return []
    part = OffsetForLeaderPartition(partition=name.partition, span_offsets=offsets)
    topics = (OffsetForLeaderTopic(topic=name.topic, partitions=(part,)),)
    request = OffsetForLeaderEpochRequest(replica_id=-1, topics=topics)
    response = await connection.request(request, OffsetForLeaderEpochResponse, version=version)
    results = [result for topic in response.topics for result in topic.partitions]
    for result in results:
        check(result.error_code, what, needs=[on_topic(Operation.DESCRIBE, name.topic)])
    return [CommitSpan(each.after_ms, each.until_ms) for result in results for each in result.spans]
