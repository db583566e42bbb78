"""Heartbeat (key 12), versions 0 to 4.

Extends a member's session, and notifies the member of a rebalance.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, UNKNOWN_MEMBER_ID, ILLEGAL_GENERATION, FENCED_INSTANCE_ID,
REBALANCE_IN_PROGRESS, NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_group
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import ErrorOutcome
from exactlog.core.group.requests import HeartbeatRequest as GroupHeartbeat
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.heartbeat import HeartbeatRequest, HeartbeatResponse


def handle(request: HeartbeatRequest, context: RequestContext) -> HeartbeatResponse | Later:
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return _reject(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    heartbeat = GroupHeartbeat(
        group_id=request.group_id,
        generation_id=request.generation_id,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
    )

    def decide(shard: GroupShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.heartbeat(heartbeat, waiter, now_ms=now_ms)

    return submit_to_group(request.group_id, context, decide, RequestWaiter(context, _respond, _reject))


def _respond(outcome: ErrorOutcome) -> HeartbeatResponse:
    return HeartbeatResponse(error_code=outcome.error_code)


def _reject(error_code: ErrorCode) -> HeartbeatResponse:
    return HeartbeatResponse(error_code=error_code)
