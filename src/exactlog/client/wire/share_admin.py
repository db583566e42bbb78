"""Admin requests for share groups (KIP-932) and group settings. Each function makes one attempt."""

import logging
from collections.abc import Iterable, Mapping
from typing import Final

from exactlog.client.groups import FailedJobs, GroupDescription, GroupMember, ShareOffset
from exactlog.client.wire.coordinators import Coordinators
from exactlog.client.wire.rejections import as_error_code, single_result
from exactlog.core.codec.message_schema import Message
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import LeaderEpoch, Offset, TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages import delete_share_group_offsets as deletion
from exactlog.core.protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    RequestPartition,
    RequestTopic,
)
from exactlog.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
    DescribeConfigsResult,
)
from exactlog.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    RequestGroup,
    ResponsePartition,
)
from exactlog.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from exactlog.core.protocol.messages.share_group_describe import (
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)
from exactlog.core.security.needs import on_group, on_topic

_log = logging.getLogger(__name__)


NO_SUCH_GROUP: Final = frozenset(
    {ErrorCode.GROUP_ID_NOT_FOUND, ErrorCode.INVALID_GROUP_ID, ErrorCode.UNSUPPORTED_VERSION}
)
"""The errors of describing a group that does not have the request's type."""

_GROUP_RESOURCE: Final = 32
_GROUP_OVERRIDE_SOURCE: Final = 8
_SET: Final = 0
_DELETE: Final = 1


async def describe_share_group(coordinators: Coordinators, group_id: str, what: str) -> GroupDescription | None:
    """Describe a share group with its offsets, or return None if no share group has the id."""
    connection = await coordinators.connection(group_id)
    if ApiKey.DESCRIBE_SHARE_GROUP_OFFSETS not in connection.versions.served:
        return None
    request = ShareGroupDescribeRequest(group_ids=(group_id,))
    response = await _send(coordinators, group_id, request, ShareGroupDescribeResponse)
    group = single_result(response.groups, what)
    if as_error_code(group.error_code) in NO_SUCH_GROUP:
        return None
    coordinators.check(
        group_id, group.error_code, what, group.error_message, needs=[on_group(Operation.DESCRIBE, group_id)]
    )
    partitions = await _partitions(coordinators, group_id, what)
    return GroupDescription(
        group_id=group_id,
        state=group.group_state,
        protocol_type="share",
        protocol=group.assignor_name,
        coordinator=str(connection.address),
        members=tuple(sorted(map(_member, group.members), key=lambda member: member.member_id)),
        share_offsets={key: _offset(each) for key, each in partitions.items()},
        failed_jobs=_failed_jobs(partitions.values()),
    )


def _member(member: Member) -> GroupMember:
    topics = member.assignment.topic_partitions
    assigned = sorted(TopicPartition(topic.topic_name, index) for topic in topics for index in topic.partitions)
    return GroupMember(member.member_id, None, member.client_id, member.client_host, tuple(assigned), "share")


async def _partitions(coordinators: Coordinators, group_id: str, what: str) -> dict[TopicPartition, ResponsePartition]:
    request = DescribeShareGroupOffsetsRequest(
        groups=(RequestGroup(group_id=group_id, topics=None),), wants_details=True
    )
    response = await _send(coordinators, group_id, request, DescribeShareGroupOffsetsResponse)
    group = single_result(response.groups, what)
    coordinators.check(group_id, group.error_code, what, group.error_message)
    partitions = {}
    for topic in group.topics:
        for each in topic.partitions:
            coordinators.check(group_id, each.error_code, what, each.error_message)
            if each.start_offset >= 0:
                partitions[TopicPartition(topic.topic_name, each.partition_index)] = each
    return partitions


def _offset(partition: ResponsePartition) -> ShareOffset:
    lag = None if partition.lag < 0 else partition.lag
    is_started = partition.details is None or partition.details.is_started
    return ShareOffset(Offset(partition.start_offset), LeaderEpoch(partition.leader_epoch), "", lag, is_started)


def _failed_jobs(partitions: Iterable[ResponsePartition]) -> FailedJobs | None:
    details = [each.details for each in partitions if each.details is not None]
    if not details:
        return None
    return FailedJobs(
        rejected=sum(each.rejected for each in details),
        exhausted=sum(each.exhausted for each in details),
        expired=sum(each.expired for each in details),
        dead_letters_waiting=sum(each.waiting for each in details),
        dead_letter_problem=next((each.problem for each in details if each.problem), None),
    )


async def set_start_offsets(
    coordinators: Coordinators, group_id: str, offsets: Mapping[TopicPartition, Offset], what: str
) -> None:
    """Set the start offsets of a share group that has no members."""
    by_topic: dict[str, list[RequestPartition]] = {}
    for (name, index), offset in offsets.items():
        by_topic.setdefault(name, []).append(RequestPartition(partition_index=index, start_offset=offset))
    topics = tuple(RequestTopic(topic_name=name, partitions=tuple(each)) for name, each in by_topic.items())
    request = AlterShareGroupOffsetsRequest(group_id=group_id, topics=topics)
    response = await _send(coordinators, group_id, request, AlterShareGroupOffsetsResponse)
    coordinators.check(group_id, response.error_code, what, response.error_message)
    for topic in response.responses:
        needs = [on_topic(Operation.READ, topic.topic_name)]
        for each in topic.partitions:
            coordinators.check(
                group_id, each.error_code, what, f"{topic.topic_name}-{each.partition_index}", needs=needs
            )


async def delete_start_offsets(coordinators: Coordinators, group_id: str, topic: str, what: str) -> None:
    """Delete the progress in one topic of a share group that has no members."""
    request = deletion.DeleteShareGroupOffsetsRequest(
        group_id=group_id, topics=(deletion.RequestTopic(topic_name=topic),)
    )
    response = await _send(coordinators, group_id, request, deletion.DeleteShareGroupOffsetsResponse)
    needs = [on_group(Operation.DELETE, group_id)]
    coordinators.check(group_id, response.error_code, what, response.error_message, needs=needs)
    result = single_result(response.responses, what)
    coordinators.check(group_id, result.error_code, what, topic, needs=[on_topic(Operation.READ, topic)])


async def _describe_settings(coordinators: Coordinators, group_id: str, what: str) -> DescribeConfigsResult:
    resource = DescribeConfigsResource(resource_type=_GROUP_RESOURCE, resource_name=group_id, configuration_keys=None)
    response = await _send(
        coordinators, group_id, DescribeConfigsRequest(resources=(resource,)), DescribeConfigsResponse
    )
    return single_result(response.results, what)


async def has_share_settings(coordinators: Coordinators, group_id: str, what: str) -> bool:
    """Return whether the group overrides a setting of share groups, as far as the user may know."""
    connection = await coordinators.connection(group_id)
    if ApiKey.ALTER_SHARE_GROUP_OFFSETS not in connection.versions.served:
        return False
    result = await _describe_settings(coordinators, group_id, what)
    if result.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED:
        need = on_group(Operation.DESCRIBE_CONFIGS, group_id)
        _log.warning("cannot check for a share group's settings, so this is a consumer group: the user needs %s", need)
        return False
    if as_error_code(result.error_code) in NO_SUCH_GROUP:
        return False
    coordinators.check(group_id, result.error_code, what, result.error_message)
    overrides = [each.name for each in result.configs if each.config_source == _GROUP_OVERRIDE_SOURCE]
    return any(name.startswith(("share.", "errors.deadletterqueue.")) for name in overrides)


async def read_group_settings(
    coordinators: Coordinators, group_id: str, what: str, *, include_defaults: bool
) -> dict[str, str | None]:
    result = await _describe_settings(coordinators, group_id, what)
    needs = [on_group(Operation.DESCRIBE_CONFIGS, group_id)]
    coordinators.check(group_id, result.error_code, what, result.error_message, needs=needs)
    return {
        each.name: each.value
        for each in result.configs
        if include_defaults or each.config_source == _GROUP_OVERRIDE_SOURCE
    }


async def write_group_settings(
    coordinators: Coordinators, group_id: str, changes: Mapping[str, str | None], what: str
) -> None:
    configs = tuple(
        AlterableConfig(name=key, config_operation=_DELETE if value is None else _SET, value=value)
        for key, value in changes.items()
    )
    resource = AlterConfigsResource(resource_type=_GROUP_RESOURCE, resource_name=group_id, configs=configs)
    request = IncrementalAlterConfigsRequest(resources=(resource,))
    response = await _send(coordinators, group_id, request, IncrementalAlterConfigsResponse)
    result = single_result(response.responses, what)
    needs = [on_group(Operation.ALTER_CONFIGS, group_id)]
    coordinators.check(group_id, result.error_code, what, result.error_message, needs=needs)


async def _send[Response: Message](
    coordinators: Coordinators, group_id: str, request: Message, response: type[Response]
) -> Response:
    connection = await coordinators.connection(group_id)
    version = connection.versions.pick(ApiKey(request.api_key))
    return await coordinators.request(group_id, request, response, version=version)
