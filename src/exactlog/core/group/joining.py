"""The rules for JoinGroup.

A new member first receives MEMBER_ID_REQUIRED with its id (KIP-394). It then joins again and waits for the rebalance
that it triggers. An existing member triggers a rebalance only if its metadata changed or it is the leader; otherwise it
receives the current generation. A static member that returns without its member id gets a new one, and the old id is
fenced (KIP-345).
"""

from collections.abc import Callable

from msgspec.structs import replace

from exactlog.core.group.classic_group import ClassicGroup, GroupState
from exactlog.core.group.draft import Draft
from exactlog.core.group.limits import GroupLimits
from exactlog.core.group.member import joined_member, member_size_bytes
from exactlog.core.group.rebalancing import advance_rebalance, remove_member, restart_session
from exactlog.core.group.requests import JoinOutcome, JoinRequest, SyncOutcome
from exactlog.core.group.timer_keys import SessionTimer
from exactlog.core.model.decisions import Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import (
    GROUP_METADATA_BYTES_MAX,
    MEMBER_ID_PREFIX_LENGTH_MAX,
    NEW_MEMBER_JOIN_TIMEOUT_MS,
    PENDING_MEMBERS_PER_GROUP_MAX,
)

REPLACED_JOIN = JoinOutcome(error_code=ErrorCode.UNKNOWN_MEMBER_ID)
"""The response to a JoinGroup that its member has replaced with a newer one. Apache Kafka sends no response."""


def join(
    groups: dict[str, ClassicGroup],
    request: JoinRequest,
    waiter: Waiter,
    *,
    new_id: Callable[[], str],
    draft: Draft,
) -> None:
    """Handle a JoinGroup: respond immediately, or make the request wait for a rebalance."""
    error = check_join(request, draft.limits)
    group = groups.get(request.group_id)
    if error is ErrorCode.NONE and group is None and request.member_id:
        error = ErrorCode.UNKNOWN_MEMBER_ID
    if error is not ErrorCode.NONE:
        draft.respond(waiter, JoinOutcome(error_code=error, member_id=request.member_id))
        return
    group = group or ClassicGroup(request.group_id)
    if limit := _exceeded_size_limit(group, request, draft.limits.members_max):
        _remove_rejected(group, request.member_id, draft)
        draft.respond(waiter, JoinOutcome(error_code=ErrorCode.GROUP_MAX_SIZE_REACHED, exceeded_limit=limit))
    elif not group.is_compatible(request.protocol_type, frozenset(name for name, _ in request.protocols)):
        rejected = JoinOutcome(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL, member_id=request.member_id)
        draft.respond(waiter, rejected)
    elif request.member_id:
        _join_again(group, request, waiter, draft)
    else:
        groups[group.group_id] = group
        _join_first(group, request, waiter, _new_member_id(request, new_id), draft)


def check_join(request: JoinRequest, limits: GroupLimits) -> ErrorCode:
    """Return the error of a JoinGroup that is invalid in any group."""
    if not request.group_id:
        return ErrorCode.INVALID_GROUP_ID
    if not limits.session_timeout_ms_min <= request.session_timeout_ms <= limits.session_timeout_ms_max:
        return ErrorCode.INVALID_SESSION_TIMEOUT
    return ErrorCode.NONE


def _new_member_id(request: JoinRequest, new_id: Callable[[], str]) -> str:
    prefix = request.client.client_id if request.group_instance_id is None else request.group_instance_id
    return f"{prefix[:MEMBER_ID_PREFIX_LENGTH_MAX]}-{new_id()}"


def _exceeded_size_limit(group: ClassicGroup, request: JoinRequest, members_max: int) -> str | None:
    """Describe the size limit that the join would exceed, if any.

    If the group already has too many members, the last ones to rejoin are rejected.
    """
    member_id = request.member_id
    known = group.members.get(member_id or group.static_members.get(request.group_instance_id or "", ""))
    size_bytes = member_size_bytes(request.client, request.group_instance_id, request.protocols)
    if group.size_bytes - (known.size_bytes if known is not None else 0) + size_bytes > GROUP_METADATA_BYTES_MAX:
        return f"the members' metadata would exceed {GROUP_METADATA_BYTES_MAX} bytes"
    members = group.joins if group.state is GroupState.PREPARING_REBALANCE else group.members
    if group.state is GroupState.EMPTY or member_id in members or len(members) < members_max:
        return None
    return f"it has reached group.max.size ({members_max})"


def _remove_rejected(group: ClassicGroup, member_id: str, draft: Draft) -> None:
    if member_id in group.members or member_id in group.pending:
        remove_member(group, member_id, draft)
        if group.state is GroupState.PREPARING_REBALANCE:
            advance_rebalance(group, draft)


# --- without a member id ------------------------------------------------------------------------------------------


def _join_first(group: ClassicGroup, request: JoinRequest, waiter: Waiter, member_id: str, draft: Draft) -> None:
    instance_id = request.group_instance_id
    if instance_id is not None and instance_id in group.static_members:
        _rejoin_static(group, request, waiter, member_id, draft)
    elif instance_id is None and request.needs_member_id:
        _require_member_id(group, request, waiter, member_id, draft)
    else:
        _add(group, request, waiter, member_id, draft)


def _require_member_id(group: ClassicGroup, request: JoinRequest, waiter: Waiter, member_id: str, draft: Draft) -> None:
    if len(group.pending) >= PENDING_MEMBERS_PER_GROUP_MAX:
        limit = f"{PENDING_MEMBERS_PER_GROUP_MAX} member ids were issued and have not joined yet"
        draft.respond(waiter, JoinOutcome(error_code=ErrorCode.GROUP_MAX_SIZE_REACHED, exceeded_limit=limit))
        return
    group.pending.add(member_id)
    draft.set_timer(SessionTimer(group.group_id, member_id), request.session_timeout_ms)
    draft.respond(waiter, JoinOutcome(error_code=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id))


def _add(group: ClassicGroup, request: JoinRequest, waiter: Waiter, member_id: str, draft: Draft) -> None:
    if not group.members:
        group.protocol_type = request.protocol_type
    group.add(joined_member(member_id, request))
    group.joins[member_id] = waiter
    group.newcomers.add(member_id)
    group.has_more_members = True
    draft.set_timer(SessionTimer(group.group_id, member_id), NEW_MEMBER_JOIN_TIMEOUT_MS)
    advance_rebalance(group, draft)


def _rejoin_static(group: ClassicGroup, request: JoinRequest, waiter: Waiter, member_id: str, draft: Draft) -> None:
    """Handle a static member that returns without its member id. It gets a new id.

    It keeps its assignment without a rebalance, unless it subscribes to other topics or changes the group's protocol.
    """
    old_leader_id = group.leader_id
    old = group.members[group.static_members[request.group_instance_id or ""]]
    _fence(group, old.member_id, draft)
    new = replace(
        old,
        member_id=member_id,
        protocols=request.protocols,
        session_timeout_ms=request.session_timeout_ms,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
    )
    group.replace_static_member(old.member_id, new)
    restart_session(group, new, draft)
    keeps_protocol = group.state is GroupState.STABLE and group.select_protocol() == group.protocol_name
    if keeps_protocol and group.subscription_of(old) == group.subscription_of(new):
        draft.record(group.record({member.member_id: member.assignment for member in group.members.values()}))
        is_leader = group.leader_id == member_id
        if request.may_skip_assignment:
            draft.respond(waiter, group.join_outcome(member_id, skip_assignment=is_leader))
        else:  # the client cannot skip the assignment, so report the old leader id to keep it from assigning
            draft.respond(waiter, group.join_outcome(member_id, leader=old_leader_id))
    else:
        group.joins[member_id] = waiter
        advance_rebalance(group, draft)


def _fence(group: ClassicGroup, member_id: str, draft: Draft) -> None:
    """Fence the previous holder of a group instance id by failing its waiting requests."""
    draft.cancel_timer(SessionTimer(group.group_id, member_id))
    join_waiter = group.joins.pop(member_id, None)
    if join_waiter is not None:
        draft.respond(join_waiter, JoinOutcome(error_code=ErrorCode.FENCED_INSTANCE_ID, member_id=member_id))
    sync_waiter = group.syncs.pop(member_id, None)
    if sync_waiter is not None:
        draft.respond(sync_waiter, SyncOutcome(error_code=ErrorCode.FENCED_INSTANCE_ID))


# --- with a member id ---------------------------------------------------------------------------------------------


def _join_again(group: ClassicGroup, request: JoinRequest, waiter: Waiter, draft: Draft) -> None:
    member_id = request.member_id
    if member_id in group.pending and request.group_instance_id is None:
        _add(group, request, waiter, member_id, draft)
        return
    error = group.check_member(member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        draft.respond(waiter, JoinOutcome(error_code=error, member_id=member_id))
    elif _needs_no_rebalance(group, request):
        draft.respond(waiter, group.join_outcome(member_id))
    else:
        _rejoin(group, request, waiter, draft)


def _needs_no_rebalance(group: ClassicGroup, request: JoinRequest) -> bool:
    """Return whether the member can stay in this generation, for example because it only missed a response.

    The leader of a stable group always triggers a rebalance. It rejoins to report changes that are not in the members'
    metadata, such as new partitions.
    """
    if group.members[request.member_id].protocols != request.protocols:
        return False
    if group.state is GroupState.STABLE:
        return group.leader_id != request.member_id
    return group.state is GroupState.COMPLETING_REBALANCE


def _rejoin(group: ClassicGroup, request: JoinRequest, waiter: Waiter, draft: Draft) -> None:
    member_id = request.member_id
    earlier = group.joins.get(member_id)
    if earlier is not None:
        draft.respond(earlier, REPLACED_JOIN)
    group.update(
        replace(
            group.members[member_id],
            protocols=request.protocols,
            session_timeout_ms=request.session_timeout_ms,
            rebalance_timeout_ms=request.rebalance_timeout_ms,
        )
    )
    group.joins[member_id] = waiter
    advance_rebalance(group, draft)
