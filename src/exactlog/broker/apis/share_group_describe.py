"""ShareGroupDescribe (key 77), version 1 (KIP-932).

Returns the state, epoch and members of share groups.

Errors, per group: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED (the client may not describe
an assigned topic), GROUP_ID_NOT_FOUND (also for a consumer group), and those of an unavailable coordinator.
"""

from msgspec.structs import replace

from exactlog.broker.handling.authorized_operations import authorized_operations
from exactlog.broker.handling.share_shard import shard_for_admin
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.share.share_group_format import StoredMember
from exactlog.core.group.share.state import ShareGroup
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.consumer_group_describe import DescribedAssignment, DescribedTopicPartitions
from exactlog.core.protocol.messages.share_group_describe import (
    DescribedGroup,
    Member,
    ShareGroupDescribeRequest,
    ShareGroupDescribeResponse,
)


async def handle(request: ShareGroupDescribeRequest, context: RequestContext) -> ShareGroupDescribeResponse:
    groups = []
    async for group_id in in_turns(request.group_ids):
        try:
            groups.append(await _describe(group_id, request, context))
        except KafkaError as error:
            groups.append(DescribedGroup(group_id=group_id, error_code=error.error_code, error_message=str(error)))
    return ShareGroupDescribeResponse(groups=tuple(groups))


async def _describe(group_id: str, request: ShareGroupDescribeRequest, context: RequestContext) -> DescribedGroup:
    shard = await shard_for_admin(Operation.DESCRIBE, group_id, context)
    described = await shard.commit(lambda _: _group(shard.machine.find(group_id), context))
    if not request.include_authorized_operations:
        return described
    return replace(described, authorized_operations=authorized_operations(context, ResourceType.GROUP, group_id))


def _group(group: ShareGroup, context: RequestContext) -> DescribedGroup:
    return DescribedGroup(
        group_id=group.group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.epoch,
        assignor_name="simple",
        members=tuple(_member(member_id, member, context) for member_id, member in group.members.items()),
    )


def _member(member_id: str, member: StoredMember, context: RequestContext) -> Member:
    assigned = []
    for each in member.assignment:
        topic = context.broker.topics.by_id(each.topic_id)
        if topic is None:
            continue
        if not context.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic.name):
            message = "The group reads a topic that the client may not describe."
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED, message)
        partitions = tuple(range(each.partition_count))
        assigned.append(DescribedTopicPartitions(topic_id=each.topic_id, topic_name=topic.name, partitions=partitions))
    return Member(
        member_id=member_id,
        rack_id=member.rack_id,
        member_epoch=member.epoch,
        client_id=member.client_id,
        client_host=member.client_host,
        subscribed_topic_names=member.topic_names,
        assignment=DescribedAssignment(topic_partitions=tuple(assigned)),
    )
