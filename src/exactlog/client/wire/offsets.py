"""Builds OffsetCommit and OffsetFetch requests, whose layout depends on the API version."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from exactlog.client.groups import CommittedOffset
from exactlog.client.wire.cluster import Lane
from exactlog.client.wire.coordinators import Coordinators
from exactlog.client.wire.rejections import single_result
from exactlog.core.model.authorization import Operation
from exactlog.core.model.ids import LeaderEpoch, Offset, TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitRequestPartition,
    OffsetCommitRequestTopic,
)
from exactlog.core.protocol.messages.offset_fetch import (
    DelayReport,
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopic,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
)
from exactlog.core.security.needs import on_group, on_topic

LAST_VERSION_WITH_NAMES: Final = 9
"""Later versions of both APIs use topic ids, and a group may hold offsets under outdated ids."""

_FIRST_VERSION_WITH_ALL: Final = 2
_FIRST_VERSION_WITH_STABLE: Final = 7
_FIRST_VERSION_WITH_GROUPS: Final = 8


class Generation(msgspec.Struct, frozen=True):
    """The member id and generation of a commit. The defaults commit to a group without members."""

    member_id: str = ""
    generation_id: int = -1


NO_MEMBER: Final = Generation()


def offset_commit_request(
    group_id: str, offsets: Mapping[TopicPartition, Offset], by: Generation = NO_MEMBER, *, metadata: str = ""
) -> OffsetCommitRequest:
    """Build the request that commits these offsets."""
    by_topic: defaultdict[str, list[OffsetCommitRequestPartition]] = defaultdict(list)
    for topic_partition, offset in offsets.items():
        partition = OffsetCommitRequestPartition(
            partition_index=topic_partition.partition, committed_offset=offset, committed_metadata=metadata
        )
        by_topic[topic_partition.topic].append(partition)
    topics = (OffsetCommitRequestTopic(name=name, partitions=tuple(found)) for name, found in by_topic.items())
    return OffsetCommitRequest(
        group_id=group_id,
        generation_id_or_member_epoch=by.generation_id,
        member_id=by.member_id,
        topics=tuple(topics),
    )


async def committed_offsets(
    coordinators: Coordinators,
    group_id: str,
    topic_partitions: Collection[TopicPartition] | None = None,
    *,
    what: str,
    is_stable: bool = False,
    lane: Lane = Lane.GENERAL,
) -> dict[TopicPartition, CommittedOffset]:
    """Fetch a group's committed offsets in a single attempt, omitting partitions without one.

    Args:
        coordinators: the group coordinators.
        group_id: the group.
        topic_partitions: the partitions, or None for all.
        what: the operation, for error messages.
        is_stable: whether a pending transactional commit is a retryable error (KIP-447).
        lane: the connection to use.
    """
    connection = await coordinators.connection(group_id, lane)
    at_least = max(_FIRST_VERSION_WITH_ALL * (topic_partitions is None), _FIRST_VERSION_WITH_STABLE * is_stable)
    version = connection.versions.pick(ApiKey.OFFSET_FETCH, at_least=at_least, at_most=LAST_VERSION_WITH_NAMES)
    request = _offset_fetch_request(group_id, topic_partitions, version=version, is_stable=is_stable)
    response = await coordinators.request(group_id, request, OffsetFetchResponse, version=version, lane=lane)
    result = single_result(response.groups, what) if version >= _FIRST_VERSION_WITH_GROUPS else response
    coordinators.check(group_id, result.error_code, what, needs=[on_group(Operation.DESCRIBE, group_id)])
    found: dict[TopicPartition, CommittedOffset] = {}
    for topic in result.topics:
        for partition in topic.partitions:
            topic_partition = TopicPartition(topic.name, partition.partition_index)
            needs = on_group(Operation.DESCRIBE, group_id), on_topic(Operation.DESCRIBE, topic.name)
            coordinators.check(group_id, partition.error_code, what, str(topic_partition), needs=needs)
            if partition.committed_offset >= 0:
                found[topic_partition] = _committed(partition)
    return found


async def reported_delays(coordinators: Coordinators, group_id: str, *, what: str) -> DelayReport:
    """Fetch the delays of a processor's group in a single attempt. Another broker has none."""
    connection = await coordinators.connection(group_id)
    version = connection.versions.pick(ApiKey.OFFSET_FETCH, at_most=LAST_VERSION_WITH_NAMES)
    if version < _FIRST_VERSION_WITH_GROUPS:
        return DelayReport()
    request = OffsetFetchRequest(groups=(OffsetFetchRequestGroup(group_id=group_id, wants_delays=True),))
    response = await coordinators.request(group_id, request, OffsetFetchResponse, version=version)
    result = single_result(response.groups, what)
    coordinators.check(group_id, result.error_code, what, needs=[on_group(Operation.DESCRIBE, group_id)])
    return result.delays or DelayReport()


def _committed(partition: OffsetFetchResponsePartition | OffsetFetchResponsePartitions) -> CommittedOffset:
    return CommittedOffset(
        Offset(partition.committed_offset), LeaderEpoch(partition.committed_leader_epoch), partition.metadata or ""
    )


def _offset_fetch_request(
    group_id: str, topic_partitions: Iterable[TopicPartition] | None, *, version: int, is_stable: bool
) -> OffsetFetchRequest:
    by_topic: defaultdict[str, list[int]] = defaultdict(list)
    for topic_partition in topic_partitions or ():
        by_topic[topic_partition.topic].append(topic_partition.partition)
    if version < _FIRST_VERSION_WITH_GROUPS:
        requested = tuple(OffsetFetchRequestTopic(name=n, partition_indexes=tuple(p)) for n, p in by_topic.items())
        topics = None if topic_partitions is None else requested
        return OffsetFetchRequest(group_id=group_id, topics=topics, require_stable=is_stable)
    named = tuple(OffsetFetchRequestTopics(name=n, partition_indexes=tuple(p)) for n, p in by_topic.items())
    group = OffsetFetchRequestGroup(group_id=group_id, topics=None if topic_partitions is None else named)
    return OffsetFetchRequest(groups=(group,), require_stable=is_stable)
