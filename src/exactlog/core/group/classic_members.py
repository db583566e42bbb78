"""The rules for JoinGroup, SyncGroup and Heartbeat in a group of the consumer protocol.

A JoinGroup acts as a ConsumerGroupHeartbeat, and its generation is the member epoch. No member is named as the leader,
so none computes an assignment, and SyncGroup returns the broker's. A Heartbeat returns REBALANCE_IN_PROGRESS whenever
the member has a step to take toward its target. No request waits for another member.
"""

from collections.abc import Callable

from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.consumer_heartbeat import (
    SUBSCRIBED_TOPICS_MAX,
    consumer_heartbeat,
    extend_session,
    have_topics_changed,
    remove_consumers,
)
from exactlog.core.group.draft import Draft
from exactlog.core.group.joining import check_join
from exactlog.core.group.migration import classic_metadata, may_downgrade
from exactlog.core.group.reconciliation import MemberState
from exactlog.core.group.requests import (
    ConsumerHeartbeat,
    HeartbeatRequest,
    JoinOutcome,
    JoinRequest,
    SyncOutcome,
    SyncRequest,
)
from exactlog.core.group.timer_keys import RevocationTimer
from exactlog.core.group.topic_view import TopicView, by_topic_id, by_topic_name
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DecodeError
from exactlog.core.protocol.consumer_protocol_format import (
    PROTOCOL_TYPE,
    Subscription,
    decode_subscription,
    encode_assignment,
)


def join_classic_member(
    group: ConsumerGroup, request: JoinRequest, topics: TopicView, draft: Draft, *, new_id: Callable[[], str]
) -> JoinOutcome:
    """Handle a JoinGroup. After an error, the draft is unchanged."""
    subscription = _compatible_subscription(group, request)
    if subscription is None:
        return JoinOutcome(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    error = check_join(request, draft.limits) or _check_joiner(group, request, subscription)
    if error is not ErrorCode.NONE:
        return JoinOutcome(error_code=error)
    if len(subscription.topics) > SUBSCRIBED_TOPICS_MAX:
        limit = f"a member may subscribe to at most {SUBSCRIBED_TOPICS_MAX} topic names"
        return JoinOutcome(error_code=ErrorCode.INVALID_REQUEST, exceeded_limit=limit)
    member_id = request.member_id or new_id()
    if not request.member_id and request.needs_member_id:
        return JoinOutcome(error_code=ErrorCode.MEMBER_ID_REQUIRED, member_id=member_id)
    owned = subscription.owned if request.member_id else None
    heartbeat = ConsumerHeartbeat(
        group_id=group.group_id,
        member_id=member_id,
        member_epoch=group.assignment(member_id).epoch,
        client=request.client,
        instance_id=request.group_instance_id,
        rack_id=subscription.rack_id,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        topic_names=subscription.topics,
        regex="",
        owned=by_topic_id(owned or (), topics),
        classic=classic_metadata(request.protocols, request.session_timeout_ms),
    )
    outcome = consumer_heartbeat(group, heartbeat, topics, draft)
    if outcome.error_code is not ErrorCode.NONE:
        return JoinOutcome(error_code=outcome.error_code, exceeded_limit=outcome.error_message)
    draft.set_timer(RevocationTimer(group.group_id, member_id), request.rebalance_timeout_ms)  # until its SyncGroup
    protocol_name, _ = request.protocols[0]
    return JoinOutcome(
        generation_id=outcome.member_epoch,
        protocol_type=PROTOCOL_TYPE,
        protocol_name=protocol_name,
        member_id=member_id,
    )


def sync_classic_member(group: ConsumerGroup, request: SyncRequest, topics: TopicView, draft: Draft) -> SyncOutcome:
    """Return a member's current assignment."""
    error = _check_generation(group, request)
    if error is not ErrorCode.NONE:
        return SyncOutcome(error_code=error)
    member_id = request.member_id
    protocols = group.classic_members[member_id].protocols
    # The member's JoinGroup may precede the upgrade, so the group may have selected any of its protocols.
    names = {None, *(each.name for each in protocols)}
    if request.protocol_type not in {None, PROTOCOL_TYPE} or request.protocol_name not in names:
        return SyncOutcome(error_code=ErrorCode.INCONSISTENT_GROUP_PROTOCOL)
    current = group.assignment(member_id)
    if current.epoch < group.target_epoch.assignment_epoch and not current.revoking:
        return SyncOutcome(error_code=_demand_rejoin(group, member_id, draft))
    group.rejoining.discard(member_id)
    draft.cancel_timer(RevocationTimer(group.group_id, member_id))
    extend_session(group, member_id, group.members[member_id], draft)
    assignment = encode_assignment(by_topic_name(current.partitions, topics), subscription=protocols[0].metadata)
    return SyncOutcome(protocol_type=request.protocol_type, protocol_name=request.protocol_name, assignment=assignment)


def heartbeat_classic_member(
    group: ConsumerGroup, request: HeartbeatRequest, topics: TopicView, draft: Draft
) -> ErrorCode:
    """Extend a member's session, and make it rejoin if its assignment can change."""
    error = _check_generation(group, request)
    if error is not ErrorCode.NONE:
        return error
    if may_downgrade(group, (), draft.limits):  # a static member has returned as a classic one, or the policy changed
        remove_consumers(group, (), topics, draft)
        return ErrorCode.REBALANCE_IN_PROGRESS
    member_id = request.member_id
    extend_session(group, member_id, group.members[member_id], draft)
    if _can_advance(group, member_id) or have_topics_changed(group, topics):
        return _demand_rejoin(group, member_id, draft)
    return ErrorCode.NONE


def _can_advance(group: ConsumerGroup, member_id: str) -> bool:
    current = group.assignment(member_id)
    if current.epoch < group.epoch.epoch or current.revoking:
        return True
    if current.state != MemberState.UNRELEASED_PARTITIONS:
        return False
    target = group.targets.get(member_id, {})
    owners = {group.owner(topic_id, index) for topic_id, indexes in target.items() for index in indexes}
    return owners <= {None, member_id}


def _demand_rejoin(group: ConsumerGroup, member_id: str, draft: Draft) -> ErrorCode:
    """Start the rebalance timeout only once, because a stuck application may continue to send heartbeats."""
    if member_id not in group.rejoining:
        group.rejoining.add(member_id)
        draft.set_timer(RevocationTimer(group.group_id, member_id), group.members[member_id].rebalance_timeout_ms)
    return ErrorCode.REBALANCE_IN_PROGRESS


def _compatible_subscription(group: ConsumerGroup, request: JoinRequest) -> Subscription | None:
    if request.protocol_type != PROTOCOL_TYPE:
        return None
    if not any(group.is_supported_by_classic_members(name) for name, _ in request.protocols):
        return None
    _, metadata = request.protocols[0]
    try:
        return decode_subscription(metadata)
    except DecodeError:
        return None


def _check_joiner(group: ConsumerGroup, request: JoinRequest, subscription: Subscription) -> ErrorCode:
    """An id from MEMBER_ID_REQUIRED is not stored, so an unknown id may join, unless it claims partitions.

    Such a member was removed. It must learn that, or it would continue from positions that others have passed.
    """
    is_new = request.member_id not in group.members and request.group_instance_id is None and not subscription.owned
    if not request.member_id or is_new:
        return ErrorCode.NONE
    return _check_member(group, request.member_id, request.group_instance_id)


def _check_generation(group: ConsumerGroup, request: SyncRequest | HeartbeatRequest) -> ErrorCode:
    error = _check_member(group, request.member_id, request.group_instance_id)
    if error is ErrorCode.NONE and request.generation_id != group.assignment(request.member_id).epoch:
        return ErrorCode.ILLEGAL_GENERATION
    return error


def _check_member(group: ConsumerGroup, member_id: str, instance_id: str | None) -> ErrorCode:
    holder = member_id if instance_id is None or not member_id else group.static_members.get(instance_id)
    if holder not in {None, member_id}:
        return ErrorCode.FENCED_INSTANCE_ID
    return ErrorCode.NONE if holder in group.classic_members else ErrorCode.UNKNOWN_MEMBER_ID
