"""The rules for SyncGroup, Heartbeat and LeaveGroup."""

from exactlog.core.group.classic_group import ClassicGroup, GroupState
from exactlog.core.group.draft import Draft
from exactlog.core.group.rebalancing import advance_rebalance, remove_member, restart_session
from exactlog.core.group.requests import HeartbeatRequest, LeaveRequest, SyncOutcome, SyncRequest
from exactlog.core.group.timer_keys import SyncTimer
from exactlog.core.model.decisions import Waiter
from exactlog.core.model.error_code import ErrorCode

REPLACED_SYNC = SyncOutcome(error_code=ErrorCode.REBALANCE_IN_PROGRESS)
"""The response to a SyncGroup that its member has replaced with a newer one. Apache Kafka sends no response."""


def sync(group: ClassicGroup, request: SyncRequest, waiter: Waiter, draft: Draft) -> None:
    """Send a member its assignment, immediately or once the leader has submitted it.

    The leader's assignments are written as a record, and all waiting members get their responses when it is committed.
    """
    error = _check_sync(group, request)
    if error is not ErrorCode.NONE:
        draft.respond(waiter, SyncOutcome(error_code=error))
        return
    member_id = request.member_id
    group.unsynced.discard(member_id)
    if not group.unsynced:
        draft.cancel_timer(SyncTimer(group.group_id))
    if group.state is GroupState.STABLE:
        draft.respond(waiter, _sync_outcome(group, group.members[member_id].assignment))
        return
    earlier = group.syncs.get(member_id)
    if earlier is not None:
        draft.respond(earlier, REPLACED_SYNC)
    group.syncs[member_id] = waiter
    if member_id == group.leader_id:
        _assign(group, request, draft)


def heartbeat(group: ClassicGroup, request: HeartbeatRequest, draft: Draft) -> ErrorCode:
    """Extend a member's session. REBALANCE_IN_PROGRESS makes the member rejoin."""
    if _is_from_predecessor(group, request, draft.now_ms):
        return ErrorCode.FENCED_INSTANCE_ID
    error = group.check_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation_id:
        return ErrorCode.ILLEGAL_GENERATION
    restart_session(group, group.members[request.member_id], draft)
    is_preparing = group.state is GroupState.PREPARING_REBALANCE
    return ErrorCode.REBALANCE_IN_PROGRESS if is_preparing else ErrorCode.NONE


def _is_from_predecessor(group: ClassicGroup, request: HeartbeatRequest, now_ms: int) -> bool:
    """Note a heartbeat, and return whether its sender has lost its member id and also has a running successor.

    Such a sender would displace the successor with its next join. One heartbeat without an id may come from the holder
    itself. But a client forgets its id only after a whole session without a response. So two of them within a session,
    with one of the holder in between, prove that there are two clients.
    """
    holder = group.static_members.get(request.group_instance_id or "")
    if holder is None:
        return False
    if request.member_id:
        if request.member_id in group.claimed_at_ms:
            group.contested.add(request.member_id)
        return False
    if holder in group.contested and now_ms - group.claimed_at_ms[holder] < group.members[holder].session_timeout_ms:
        return True
    group.contested.discard(holder)
    group.claimed_at_ms[holder] = now_ms
    return False


def leave(group: ClassicGroup, request: LeaveRequest, draft: Draft) -> tuple[ErrorCode, ...]:
    """Remove members, with one result each, and trigger a single rebalance."""
    count_before = len(group.members)
    errors = tuple(_leave_one(group, member_id, instance_id, draft) for member_id, instance_id in request.members)
    if len(group.members) < count_before or group.state is GroupState.PREPARING_REBALANCE:
        advance_rebalance(group, draft)
    return errors


def _check_sync(group: ClassicGroup, request: SyncRequest) -> ErrorCode:
    error = group.check_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation_id:
        return ErrorCode.ILLEGAL_GENERATION
    if _contradicts(request.protocol_type, group.protocol_type) or _contradicts(
        request.protocol_name, group.protocol_name
    ):
        return ErrorCode.INCONSISTENT_GROUP_PROTOCOL
    if group.state is GroupState.PREPARING_REBALANCE:
        return ErrorCode.REBALANCE_IN_PROGRESS
    return ErrorCode.NONE


def _contradicts(requested: str | None, agreed: str | None) -> bool:
    return requested is not None and agreed is not None and requested != agreed


def _assign(group: ClassicGroup, request: SyncRequest, draft: Draft) -> None:
    draft.record(group.record(request.assignments))
    for member_id, waiter in group.syncs.items():
        draft.respond(waiter, _sync_outcome(group, request.assignments.get(member_id, b"")))
        restart_session(group, group.members[member_id], draft)
    group.syncs.clear()


def _sync_outcome(group: ClassicGroup, assignment: bytes) -> SyncOutcome:
    return SyncOutcome(protocol_type=group.protocol_type, protocol_name=group.protocol_name, assignment=assignment)


def _leave_one(group: ClassicGroup, member_id: str, instance_id: str | None, draft: Draft) -> ErrorCode:
    if not member_id:  # an operator removes a static member by its instance id
        member_id = group.static_members.get(instance_id or "", "")
        error = ErrorCode.NONE if member_id else ErrorCode.UNKNOWN_MEMBER_ID
    elif member_id in group.pending:
        error = ErrorCode.NONE
    else:
        error = group.check_member(member_id, instance_id)
    if error is ErrorCode.NONE:
        remove_member(group, member_id, draft)
    return error
