"""LeaveGroup (key 13), versions 0 to 5.

Removes members from a group and triggers a rebalance. Up to version 2, a request has one member, whose error is the
top-level error. From version 3, it may have several members, including static ones (KIP-345), each with its own error.
An operator can also remove members of the consumer protocol (KIP-848) with it.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, UNKNOWN_MEMBER_ID, FENCED_INSTANCE_ID, NOT_COORDINATOR,
COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_group
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import LeaveOutcome, LeaveRequest
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.leave_group import LeaveGroupRequest, LeaveGroupResponse, MemberResponse

MANY_MEMBERS_SINCE = 3


def handle(request: LeaveGroupRequest, context: RequestContext) -> LeaveGroupResponse | Later:
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return _reject(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    has_many = context.api_version >= MANY_MEMBERS_SINCE
    members = tuple((member.member_id, member.group_instance_id) for member in request.members)
    leaving = LeaveRequest(group_id=request.group_id, members=members if has_many else ((request.member_id, None),))

    def decide(shard: GroupShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.leave(leaving, waiter, now_ms=now_ms)

    def respond(outcome: LeaveOutcome) -> LeaveGroupResponse:
        if outcome.error_code is not ErrorCode.NONE:
            return _reject(outcome.error_code)
        if not has_many:
            return _reject(outcome.members[0])
        return LeaveGroupResponse(
            members=tuple(
                MemberResponse(member_id=member_id, group_instance_id=instance_id, error_code=error_code)
                for (member_id, instance_id), error_code in zip(members, outcome.members, strict=True)
            )
        )

    return submit_to_group(request.group_id, context, decide, RequestWaiter(context, respond, _reject))


def _reject(error_code: ErrorCode) -> LeaveGroupResponse:
    return LeaveGroupResponse(error_code=error_code)
