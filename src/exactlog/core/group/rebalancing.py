"""The join phase of a rebalance, which moves a group to its next generation.

A rebalance waits until every member has rejoined or been removed. A member is removed when its session expires, or if
it has not rejoined within the group's longest rebalance timeout (KIP-62). The first rebalance of an empty group waits
for the initial delay instead, and extends the delay while new members keep arriving (KIP-134).
"""

from exactlog.core.group.classic_group import ClassicGroup, GroupState
from exactlog.core.group.draft import Draft
from exactlog.core.group.member import Member
from exactlog.core.group.requests import JoinOutcome, SyncOutcome
from exactlog.core.group.timer_keys import JoinTimer, SessionTimer, SyncTimer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.limits import JOIN_AGAIN_WAIT_LEAST_MS


def restart_session(group: ClassicGroup, member: Member, draft: Draft) -> None:
    """Restart the member's session timer."""
    draft.set_timer(SessionTimer(group.group_id, member.member_id), member.session_timeout_ms)


def start_rebalance(group: ClassicGroup, draft: Draft) -> None:
    """Start a rebalance. Waiting SyncGroup requests fail with REBALANCE_IN_PROGRESS."""
    for member_id, waiter in group.syncs.items():
        draft.respond(waiter, SyncOutcome(error_code=ErrorCode.REBALANCE_IN_PROGRESS))
        restart_session(group, group.members[member_id], draft)
    group.syncs.clear()
    group.unsynced.clear()
    draft.cancel_timer(SyncTimer(group.group_id))
    is_initial = group.state is GroupState.EMPTY
    _enter(group, GroupState.PREPARING_REBALANCE, draft)
    if is_initial:
        delay_ms = draft.limits.initial_rebalance_delay_ms
        group.initial_wait_left_ms = max(group.rebalance_timeout_ms - delay_ms, 0)
        group.has_more_members = False
        draft.set_timer(JoinTimer(group.group_id), delay_ms)
    elif group.have_all_joined:
        complete_join(group, draft)
    else:
        draft.set_timer(JoinTimer(group.group_id), group.rebalance_timeout_ms)


def advance_rebalance(group: ClassicGroup, draft: Draft) -> None:
    """Handle a membership change: start a rebalance, or complete the current one if all members have joined."""
    if group.state is not GroupState.PREPARING_REBALANCE:
        start_rebalance(group, draft)
    elif group.initial_wait_left_ms is None and group.have_all_joined:
        complete_join(group, draft)


def join_timed_out(group: ClassicGroup, draft: Draft) -> None:
    """Complete the join with the members that have joined, or extend the initial delay if a new member arrived."""
    if group.state is not GroupState.PREPARING_REBALANCE:
        return
    if group.initial_wait_left_ms and group.has_more_members:
        delay_ms = min(draft.limits.initial_rebalance_delay_ms, group.initial_wait_left_ms)
        group.initial_wait_left_ms -= delay_ms
        group.has_more_members = False
        draft.set_timer(JoinTimer(group.group_id), delay_ms)
    else:
        complete_join(group, draft)


def complete_join(group: ClassicGroup, draft: Draft) -> None:
    """Start the next generation with the members that have joined and the static members with live sessions.

    If no members remain, the empty group is written to the log. If only static members remain and none has joined, the
    group waits for another rebalance timeout.
    """
    draft.cancel_timer(JoinTimer(group.group_id))
    for member in list(group.members.values()):
        if member.member_id not in group.joins and member.group_instance_id is None:
            group.remove(member.member_id)
            draft.cancel_timer(SessionTimer(group.group_id, member.member_id))
    if not group.members:
        _enter_empty(group, draft)
    elif group.elect_joined_leader():
        _enter_next_generation(group, draft)
    else:
        draft.set_timer(JoinTimer(group.group_id), max(group.rebalance_timeout_ms, JOIN_AGAIN_WAIT_LEAST_MS))


def sync_timed_out(group: ClassicGroup, draft: Draft) -> None:
    """Remove the members that never sent SyncGroup (KAFKA-13435)."""
    if group.state is GroupState.PREPARING_REBALANCE or not group.unsynced:
        return
    for member_id in list(group.unsynced):
        remove_member(group, member_id, draft)
    start_rebalance(group, draft)


def session_timed_out(group: ClassicGroup, member_id: str, draft: Draft) -> None:
    """Remove a member whose session expired. A member with a waiting request stays, unless it is a newcomer."""
    waits = member_id in group.joins or member_id in group.syncs
    if member_id in group.pending:
        group.remove(member_id)
        if group.state is GroupState.PREPARING_REBALANCE:
            advance_rebalance(group, draft)
    elif member_id in group.members and (not waits or member_id in group.newcomers):
        remove_member(group, member_id, draft)
        advance_rebalance(group, draft)


def remove_member(group: ClassicGroup, member_id: str, draft: Draft) -> None:
    """Remove a member, and fail its waiting requests with UNKNOWN_MEMBER_ID so that it rejoins if it is alive."""
    join = group.joins.pop(member_id, None)
    if join is not None:
        draft.respond(join, JoinOutcome(error_code=ErrorCode.UNKNOWN_MEMBER_ID))
    sync = group.syncs.pop(member_id, None)
    if sync is not None:
        draft.respond(sync, SyncOutcome(error_code=ErrorCode.UNKNOWN_MEMBER_ID))
    group.remove(member_id)
    draft.cancel_timer(SessionTimer(group.group_id, member_id))


def _enter_next_generation(group: ClassicGroup, draft: Draft) -> None:
    group.generation_id = group.next_generation_id
    group.protocol_name = group.select_protocol()
    group.ownership.begin_generation()
    _enter(group, GroupState.COMPLETING_REBALANCE, draft)
    for member_id, waiter in group.joins.items():
        draft.respond(waiter, group.join_outcome(member_id))
    for member in group.members.values():
        restart_session(group, member, draft)
    group.joins.clear()
    group.newcomers.clear()
    group.unsynced = set(group.members)
    draft.set_timer(SyncTimer(group.group_id), group.rebalance_timeout_ms)


def _enter_empty(group: ClassicGroup, draft: Draft) -> None:
    group.generation_id = group.next_generation_id
    group.protocol_name = None
    _enter(group, GroupState.EMPTY, draft)
    draft.record(group.record({}))


def _enter(group: ClassicGroup, state: GroupState, draft: Draft) -> None:
    group.state = state
    group.state_timestamp_ms = draft.now_ms
    group.initial_wait_left_ms = None
