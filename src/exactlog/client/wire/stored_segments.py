"""Lists the segments of a topic, with exactlog's tagged fields of DescribeLogDirs."""

from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import retry
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.describe_log_dirs import (
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    TopicSegments,
)


async def describe_segments(
    cluster: Cluster, settings: ClientSettings, topic: str
) -> tuple[TopicSegments | None, bool]:
    """See `Admin`."""
    what = f"list the segments of topic {topic}"

    async def attempt() -> tuple[TopicSegments | None, bool]:
        # One member of an exactlog cluster leads all partitions.
        connection = await cluster.connection_to(await cluster.leader_of(TopicPartition(topic, 0)))
        version = connection.versions.pick(ApiKey.DESCRIBE_LOG_DIRS, at_least=3)
        request = DescribeLogDirsRequest(segments_of=topic)
        response = await connection.request(request, DescribeLogDirsResponse, version=version)
        is_denied = response.error_code == ErrorCode.CLUSTER_AUTHORIZATION_FAILED
        if not is_denied:
            check(response.error_code, what)
        return response.segments, not is_denied

    return await retry(what, attempt, settings)
