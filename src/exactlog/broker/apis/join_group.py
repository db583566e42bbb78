"""JoinGroup (key 11), versions 0 to 9.

Adds the client to a group of the classic protocol. The response is sent when the join phase of the rebalance completes.
It carries the generation and, for the leader, every member's subscription. See `core.group.joining`, and
`core.group.classic_members` for a group of the consumer protocol.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, INVALID_SESSION_TIMEOUT, INCONSISTENT_GROUP_PROTOCOL,
UNKNOWN_MEMBER_ID, MEMBER_ID_REQUIRED, FENCED_INSTANCE_ID, GROUP_MAX_SIZE_REACHED, REBALANCE_IN_PROGRESS,
NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_group
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import Client, JoinOutcome, JoinRequest
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.join_group import JoinGroupRequest, JoinGroupResponse, JoinGroupResponseMember

MEMBER_ID_REQUIRED_SINCE = 4
NULL_PROTOCOL_NAME_SINCE = 7
SKIP_ASSIGNMENT_SINCE = 9


def handle(request: JoinGroupRequest, context: RequestContext) -> JoinGroupResponse | Later:

    def reject(error_code: ErrorCode) -> JoinGroupResponse:
        return _respond(JoinOutcome(error_code=error_code, member_id=request.member_id), context)

    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return reject(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    join = _join_of(request, context)

    def decide(shard: GroupShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.join(join, waiter, now_ms=now_ms)

    def respond(outcome: JoinOutcome) -> JoinGroupResponse:
        limit, config = outcome.exceeded_limit, context.broker.config
        if outcome.error_code is ErrorCode.INVALID_SESSION_TIMEOUT:
            limit = (
                f"the session timeout of {request.session_timeout_ms} ms is not between group.min.session.timeout.ms "
                f"({config.group_min_session_timeout_ms}) and group.max.session.timeout.ms "
                f"({config.group_max_session_timeout_ms})"
            )
        if limit is not None:
            log_rejection("JoinGroup", outcome.error_code, f"group {request.group_id!r}: {limit}")
        return _respond(outcome, context)

    return submit_to_group(request.group_id, context, decide, RequestWaiter(context, respond, reject))


def _join_of(request: JoinGroupRequest, context: RequestContext) -> JoinRequest:
    has_rebalance_timeout = context.api_version >= 1
    return JoinRequest(
        group_id=request.group_id,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
        client=Client(context.client_id or "", f"/{context.client_host}"),
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=request.rebalance_timeout_ms if has_rebalance_timeout else request.session_timeout_ms,
        protocol_type=request.protocol_type,
        protocols=tuple((protocol.name, bytes(protocol.metadata)) for protocol in request.protocols),
        needs_member_id=context.api_version >= MEMBER_ID_REQUIRED_SINCE and request.group_instance_id is None,
        may_skip_assignment=context.api_version >= SKIP_ASSIGNMENT_SINCE,
    )


def _respond(outcome: JoinOutcome, context: RequestContext) -> JoinGroupResponse:
    protocol_name = outcome.protocol_name
    if protocol_name is None and context.api_version < NULL_PROTOCOL_NAME_SINCE:
        protocol_name = ""
    return JoinGroupResponse(
        error_code=outcome.error_code,
        generation_id=outcome.generation_id,
        protocol_type=outcome.protocol_type,
        protocol_name=protocol_name,
        leader=outcome.leader,
        skip_assignment=outcome.skip_assignment and context.api_version >= SKIP_ASSIGNMENT_SINCE,
        member_id=outcome.member_id,
        members=tuple(
            JoinGroupResponseMember(member_id=member_id, group_instance_id=instance_id, metadata=metadata)
            for member_id, instance_id, metadata in outcome.members
        ),
    )
