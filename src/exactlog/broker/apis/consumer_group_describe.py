"""ConsumerGroupDescribe (key 69), versions 0 to 1 (KIP-848).

Returns the state, epochs and members of groups of the consumer protocol, with each member's current and target
assignment. The current one includes partitions that are being revoked. A group that is named twice is returned once.

Errors, per group: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED (the client may not describe
an assigned topic), GROUP_ID_NOT_FOUND (also for a classic group), UNSUPPORTED_VERSION (the protocol is turned off),
NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Iterable, Mapping
from typing import Final
from uuid import UUID

from msgspec import Struct

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.handling.authorized_operations import NOT_ASKED, authorized_operations
from exactlog.broker.handling.coordinator_requests import FutureWaiter, read_latest
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import ConsumerDescription, ConsumerGroupDescription
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.consumer_group_describe import (
    ConsumerGroupDescribeRequest,
    ConsumerGroupDescribeResponse,
    DescribedAssignment,
    DescribedConsumer,
    DescribedConsumerGroup,
    DescribedTopicPartitions,
)

_CLASSIC_MEMBER: Final = 0
_CONSUMER_MEMBER: Final = 1


class _Found(Struct, frozen=True):
    """The result of a lookup. `group` is None if there is no such group of the consumer protocol."""

    group: ConsumerGroupDescription | None


async def handle(request: ConsumerGroupDescribeRequest, context: RequestContext) -> ConsumerGroupDescribeResponse:
    groups, waiters = context.broker.groups, {}
    async for group_id in in_turns(dict.fromkeys(request.group_ids)):
        waiter = waiters[group_id] = FutureWaiter()
        _read(_precheck(group_id, context) or groups.find(group_id) or await groups.load(group_id), group_id, waiter)
    described = [
        _describe(group_id, await waiter.outcome, request, context)
        async for group_id, waiter in in_turns(waiters.items())
    ]
    return ConsumerGroupDescribeResponse(groups=tuple(described))


def _precheck(group_id: str, context: RequestContext) -> ErrorCode | None:
    if not context.broker.config.has_consumer_protocol:
        return ErrorCode.UNSUPPORTED_VERSION
    if not context.allows(Operation.DESCRIBE, ResourceType.GROUP, group_id):
        return ErrorCode.GROUP_AUTHORIZATION_FAILED
    return None if group_id else ErrorCode.INVALID_GROUP_ID


def _read(runner: Runner | ErrorCode, group_id: str, waiter: Waiter) -> None:
    if isinstance(runner, ErrorCode):
        waiter.fail(runner)
    else:
        read_latest(runner, lambda shard: _Found(shard.describe_consumer_group(group_id)), waiter)


def _describe(
    group_id: str, outcome: Outcome | ErrorCode, request: ConsumerGroupDescribeRequest, context: RequestContext
) -> DescribedConsumerGroup:
    if isinstance(outcome, ErrorCode):
        return DescribedConsumerGroup(group_id=group_id, error_code=outcome)
    assert isinstance(outcome, _Found)
    group = outcome.group
    if group is None:
        message = "No group of the consumer protocol has this id."
        return DescribedConsumerGroup(group_id=group_id, error_code=ErrorCode.GROUP_ID_NOT_FOUND, error_message=message)
    topic_ids = {topic_id for member in group.members for topic_id in (*member.assignment.owned, *member.target)}
    names = {topic.topic_id: topic.name for topic in map(context.broker.topics.by_id, topic_ids) if topic is not None}
    if not all(context.allows(Operation.DESCRIBE, ResourceType.TOPIC, name) for name in names.values()):
        message = "The group reads a topic that the client may not describe."
        return DescribedConsumerGroup(
            group_id=group_id, error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, error_message=message
        )
    wants_operations = request.include_authorized_operations
    operations = authorized_operations(context, ResourceType.GROUP, group_id) if wants_operations else NOT_ASKED
    return DescribedConsumerGroup(
        group_id=group_id,
        group_state=group.state,
        group_epoch=group.epoch,
        assignment_epoch=group.assignment_epoch,
        assignor_name=group.assignor,
        members=tuple(_member(member, names) for member in group.members),
        authorized_operations=operations,
    )


def _member(member: ConsumerDescription, names: Mapping[UUID, str]) -> DescribedConsumer:
    metadata = member.metadata
    return DescribedConsumer(
        member_id=member.member_id,
        instance_id=metadata.instance_id,
        rack_id=metadata.rack_id,
        member_epoch=member.assignment.epoch,
        client_id=metadata.client_id,
        client_host=metadata.client_host,
        subscribed_topic_names=metadata.subscribed_topic_names,
        subscribed_topic_regex=metadata.subscribed_topic_regex,
        assignment=_assignment(member.assignment.owned, names),
        target_assignment=_assignment(member.target, names),
        member_type=_CONSUMER_MEMBER if metadata.classic is None else _CLASSIC_MEMBER,
    )


def _assignment(partitions: Mapping[UUID, Iterable[int]], names: Mapping[UUID, str]) -> DescribedAssignment:
    """Describe partitions, without those of deleted topics."""
    return DescribedAssignment(
        topic_partitions=tuple(
            DescribedTopicPartitions(topic_id=topic_id, topic_name=names[topic_id], partitions=tuple(sorted(indexes)))
            for topic_id, indexes in partitions.items()
            if topic_id in names
        )
    )
