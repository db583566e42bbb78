"""Finds out why a listing has omitted a topic.

A request by name is denied whether or not the topic exists, so a topic that was deleted together with its ACLs looks
hidden. A request by id (KIP-516) is denied only if the topic exists.
"""

from collections.abc import Mapping
from typing import Final
from uuid import UUID

from exactlog.client.denials import Visibility
from exactlog.client.wire.cluster import Cluster
from exactlog.client.wire.rejections import check
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic, MetadataResponse

_BY_ID_SINCE: Final = 12


async def find_visibility(cluster: Cluster, topic_ids: Mapping[str, str | None]) -> dict[str, Visibility]:
    """Request each topic in a single attempt, by its id if it has one. This creates no topic."""
    if not topic_ids:
        return {}
    connection = await cluster.any_connection()
    version = connection.versions.pick(ApiKey.METADATA)
    names = {UUID(topic_id): name for name, topic_id in topic_ids.items() if topic_id and version >= _BY_ID_SINCE}
    found = {}
    if names:  # A broker ignores the names in a request that has ids.
        topics = tuple(MetadataRequestTopic(topic_id=topic_id, name=None) for topic_id in names)
        request = MetadataRequest(topics=topics, allow_auto_topic_creation=False)
        response = await connection.request(request, MetadataResponse, version=version)
        check(response.error_code, "find topics by their ids")
        for topic in response.topics:
            if topic.topic_id in names:
                found[names[topic.topic_id]] = _visibility(topic.error_code, if_denied=Visibility.HIDDEN)
    if remaining := sorted(topic_ids.keys() - found.keys()):
        for topic in (await cluster.metadata(remaining)).topics:
            found[topic.name or ""] = _visibility(topic.error_code, if_denied=Visibility.HIDDEN_OR_DELETED)
    return found


def _visibility(error_code: int, *, if_denied: Visibility) -> Visibility:
    if error_code in {ErrorCode.UNKNOWN_TOPIC_ID, ErrorCode.UNKNOWN_TOPIC_OR_PARTITION}:
        return Visibility.DELETED
    return if_denied if error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED else Visibility.VISIBLE
