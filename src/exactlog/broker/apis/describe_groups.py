"""DescribeGroups (key 15), versions 0 to 6.

Returns each classic group's state, protocol, members, subscriptions and assignments. As in Kafka, a group of the
consumer protocol is reported as unknown; ConsumerGroupDescribe describes it.

Errors, per group: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, GROUP_ID_NOT_FOUND (before version 6, an unknown group
is reported as `Dead` without an error), NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from msgspec import Struct

from exactlog.broker.handling.authorized_operations import NOT_ASKED, authorized_operations
from exactlog.broker.handling.coordinator_requests import FutureWaiter, read_latest
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import GroupDescription
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.describe_groups import (
    DescribedGroup,
    DescribedGroupMember,
    DescribeGroupsRequest,
    DescribeGroupsResponse,
)

NOT_FOUND_SINCE = 6
DEAD = "Dead"


class _Found(Struct, frozen=True):
    """The result of a lookup. `group` is None if the group does not exist."""

    group: GroupDescription | None


async def handle(request: DescribeGroupsRequest, context: RequestContext) -> DescribeGroupsResponse:
    waiters = [await _read(group_id, context) async for group_id in in_turns(request.groups)]
    described = [
        _describe(group_id, await waiter.outcome, request, context)
        async for group_id, waiter in in_turns(zip(request.groups, waiters, strict=True))
    ]
    return DescribeGroupsResponse(groups=tuple(described))


async def _read(group_id: str, context: RequestContext) -> FutureWaiter:
    groups, waiter = context.broker.groups, FutureWaiter()
    if not context.allows(Operation.DESCRIBE, ResourceType.GROUP, group_id):
        waiter.fail(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    elif isinstance(runner := groups.find(group_id) or await groups.load(group_id), ErrorCode):
        waiter.fail(runner)
    else:
        read_latest(runner, lambda shard: _Found(shard.describe(group_id)), waiter)
    return waiter


def _describe(
    group_id: str, outcome: Outcome | ErrorCode, request: DescribeGroupsRequest, context: RequestContext
) -> DescribedGroup:
    if isinstance(outcome, ErrorCode):
        return DescribedGroup(group_id=group_id, error_code=outcome)
    assert isinstance(outcome, _Found)
    wants_operations = request.include_authorized_operations
    operations = authorized_operations(context, ResourceType.GROUP, group_id) if wants_operations else NOT_ASKED
    group = outcome.group
    if group is None:
        is_error = context.api_version >= NOT_FOUND_SINCE
        return DescribedGroup(
            group_id=group_id,
            error_code=ErrorCode.GROUP_ID_NOT_FOUND if is_error else ErrorCode.NONE,
            error_message=f"Group {group_id} not found." if is_error else None,
            group_state=DEAD,
            authorized_operations=NOT_ASKED if is_error else operations,
        )
    return DescribedGroup(
        group_id=group_id,
        group_state=group.state,
        protocol_type=group.protocol_type,
        protocol_data=group.protocol,
        members=tuple(
            DescribedGroupMember(
                member_id=member.member_id,
                group_instance_id=member.group_instance_id,
                client_id=member.client_id,
                client_host=member.client_host,
                member_metadata=member.metadata,
                member_assignment=member.assignment,
            )
            for member in group.members
        ),
        authorized_operations=operations,
    )
