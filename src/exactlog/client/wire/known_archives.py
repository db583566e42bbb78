"""Requests the archives of partitions, which only an exactlog broker reports to a topic's readers."""

from collections.abc import Collection
from functools import partial

from exactlog.client.arguments import check_partitions
from exactlog.client.ports import ClientSettings
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.client.wire.retries import retry
from exactlog.concurrency.tasks import all_of
from exactlog.core.backup.known_archives_format import KnownArchive, decode_known
from exactlog.core.model.authorization import Operation
from exactlog.core.model.errors import UnsupportedError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    FIRST_VERSION_WITH_SPANS,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
)
from exactlog.core.security.needs import on_topic


async def request_archives(
    cluster: Cluster, settings: ClientSettings, names: Collection[TopicPartition]
) -> dict[TopicPartition, list[KnownArchive] | None]:
    """Return each partition's archives, or None if the broker does not report them."""
    check_partitions("names", names)
    found = await all_of(
        retry(f"list the archives of {name}", partial(_attempt, cluster, name), settings) for name in names
    )
    return dict(zip(names, found, strict=True))


async def _attempt(cluster: Cluster, name: TopicPartition) -> list[KnownArchive] | None:
    connection = await cluster.connection_to(await cluster.leader_of(name))
    try:
        version = connection.versions.pick(ApiKey.OFFSET_FOR_LEADER_EPOCH, at_least=FIRST_VERSION_WITH_SPANS)
    except UnsupportedError:
        return None
    part = OffsetForLeaderPartition(partition=name.partition, wants_archives=True)
    request = OffsetForLeaderEpochRequest(
        replica_id=-1, topics=(OffsetForLeaderTopic(topic=name.topic, partitions=(part,)),)
    )
    response = await connection.request(request, OffsetForLeaderEpochResponse, version=version)
    for result in (result for topic in response.topics for result in topic.partitions):
        if result.error_code:
            cluster.forget(name.topic)  # The leader may have changed.
        check(result.error_code, f"list the archives of {name}", needs=[on_topic(Operation.READ, name.topic)])
        if result.archives:
            return decode_known(result.archives)
    return None
