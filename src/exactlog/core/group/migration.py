"""Converts a group with members between the two protocols (KIP-848's online migration).

A classic group is upgraded when the first member of the consumer protocol joins, and downgraded when the last one
leaves. In between, `classic_members.py` serves the others. Both conversions keep each member's id and partitions, and
the generation becomes the group epoch or the reverse, so commits stay valid. Each is the records of one decision.
"""

from collections.abc import Collection
from typing import Final

from msgspec.structs import replace

from exactlog.core.group.assignors import Partitions
from exactlog.core.group.classic_group import ClassicGroup
from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.consumer_group_format import (
    ClassicMetadata,
    ClassicProtocol,
    GroupEpoch,
    MemberMetadata,
    TargetEpoch,
    Value,
)
from exactlog.core.group.draft import Draft
from exactlog.core.group.group_metadata_format import GroupMetadata
from exactlog.core.group.group_record import GroupMetadataRecord
from exactlog.core.group.limits import GroupLimits
from exactlog.core.group.member import Member, Protocols
from exactlog.core.group.reconciliation import Assignment, MemberState, Owned, stored_target
from exactlog.core.group.requests import Client
from exactlog.core.group.timer_keys import JoinTimer, SessionTimer
from exactlog.core.group.topic_view import TopicView, by_topic_id, by_topic_name
from exactlog.core.model.errors import DecodeError
from exactlog.core.protocol.consumer_protocol_format import (
    PROTOCOL_TYPE,
    Subscription,
    decode_assignment,
    decode_subscription,
    encode_assignment,
    has_user_data,
)

_STANDARD_ASSIGNORS: Final = frozenset({"range", "roundrobin", "sticky", "cooperative-sticky"})
"""Their members need only the partitions, although librdkafka also puts user data into assignments."""


def classic_metadata(protocols: Protocols, session_timeout_ms: int) -> ClassicMetadata:
    """Build the part of a member's record that only classic members have."""
    stored = tuple(ClassicProtocol(name=name, metadata=metadata) for name, metadata in protocols)
    return ClassicMetadata(session_timeout_ms=session_timeout_ms, protocols=stored)


def reason_against_upgrade(group: ClassicGroup, limits: GroupLimits) -> str | None:
    """Return why the broker cannot take over the assignment of a classic group, or None if it can."""
    if limits.migration_policy not in {"bidirectional", "upgrade"}:
        return f"group.consumer.migration.policy is {limits.migration_policy}"
    if not group.is_consumer_group:
        return "they are not consumers"
    try:
        for member in group.members.values():
            _subscription_of(member)
            if has_user_data(member.assignment) and group.protocol_name not in _STANDARD_ASSIGNORS:
                return "their assignor sends them data of its own"
    except DecodeError:
        return "a subscription or an assignment is malformed"
    return None


def record_consumer_group(classic: ClassicGroup, topics: TopicView, draft: Draft) -> ConsumerGroup:
    """Record the upgrade of a classic group, and return the group that these records will create.

    Members that wait for their first generation are left out, because they own nothing and may not know their ids.
    """
    group = ConsumerGroup(classic.group_id)

    def store(value: Value, member_id: str = "") -> None:
        record = group.record(value, member_id)
        draft.record(record)
        group.replay(record)

    epoch = max(classic.generation_id, group.epoch.epoch)
    draft.record(GroupMetadataRecord(classic.group_id, None))
    store(GroupEpoch(epoch=epoch, timestamp=draft.now_ms))  # without the topics' hash, so an assignment follows
    store(TargetEpoch(assignment_epoch=epoch))
    members = [member for member in classic.members.values() if member.member_id not in classic.newcomers]
    for member in members:
        assigned = by_topic_id(decode_assignment(member.assignment), topics)
        assignment = Assignment(epoch, epoch, assigned=_without_owner(assigned, group, epoch))
        store(_upgraded(member), member.member_id)
        store(stored_target(assignment.partitions), member.member_id)
        store(assignment.stored(), member.member_id)
    # A cooperative assignor gives a moving partition to no member, while its last owner may still be reading it.
    for member in members:
        reported = by_topic_id(_subscription_of(member).owned or (), topics)
        if revoking := _without_owner(reported, group, epoch):
            assignment = replace(
                group.assignment(member.member_id), state=MemberState.UNREVOKED_PARTITIONS, revoking=revoking
            )
            store(assignment.stored(), member.member_id)
    return group


def may_downgrade(group: ConsumerGroup, leaving: Collection[str], limits: GroupLimits) -> bool:
    """Return whether the group becomes a classic one when these members have left."""
    if limits.migration_policy not in {"bidirectional", "downgrade"}:
        return False
    staying_count = len(group.members) - len(leaving)
    classic_count = len(group.classic_members) - sum(member_id in group.classic_members for member_id in leaving)
    return 0 < staying_count == classic_count <= limits.members_max


def record_classic_group(group: ConsumerGroup, leaving: Collection[str], topics: TopicView, draft: Draft) -> None:
    """Record the downgrade of a group, after the tombstones of all its members.

    The stored generation has no leader. That makes the group rebalance, even if the broker restarts first.
    """
    members = [_downgraded(group, member_id, topics) for member_id in group.members if member_id not in leaving]
    protocol = next(name for name, _ in members[0].protocols if group.is_supported_by_classic_members(name))
    metadata = GroupMetadata(
        protocol_type=PROTOCOL_TYPE,
        generation=group.epoch.epoch,
        protocol=protocol,
        leader=None,
        current_state_timestamp=draft.now_ms,
        members=tuple(member.persisted(protocol) for member in members),
    )
    for tombstone in group.tombstones():
        draft.record(tombstone)
    draft.record(GroupMetadataRecord(group.group_id, metadata))
    for member in members:
        draft.set_timer(SessionTimer(group.group_id, member.member_id), member.session_timeout_ms)
    draft.set_timer(JoinTimer(group.group_id), max(member.rebalance_timeout_ms for member in members))


def _subscription_of(member: Member) -> Subscription:
    _, metadata = member.protocols[0]
    return decode_subscription(metadata)


def _without_owner(partitions: Partitions, group: ConsumerGroup, epoch: int) -> Owned:
    """Return the partitions that no member owns yet, as assigned in `epoch`."""
    owned = {}
    for topic_id, indexes in partitions.items():
        if free := [index for index in sorted(indexes) if group.owner(topic_id, index) is None]:
            owned[topic_id] = dict.fromkeys(free, epoch)
    return owned


def _upgraded(member: Member) -> MemberMetadata:
    subscription = _subscription_of(member)
    return MemberMetadata(
        instance_id=member.group_instance_id,
        rack_id=subscription.rack_id or None,
        client_id=member.client.client_id,
        client_host=member.client.host,
        subscribed_topic_names=tuple(sorted(set(subscription.topics))),
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        classic=classic_metadata(member.protocols, member.session_timeout_ms),
    )


def _downgraded(group: ConsumerGroup, member_id: str, topics: TopicView) -> Member:
    """The assignment includes partitions that are being revoked, because another upgrade may precede the rebalance."""
    member = group.members[member_id]
    classic = group.classic_members[member_id]
    return Member(
        member_id=member_id,
        group_instance_id=member.instance_id,
        client=Client(member.client_id, member.client_host),
        session_timeout_ms=classic.session_timeout_ms,
        rebalance_timeout_ms=member.rebalance_timeout_ms,
        protocols=tuple((each.name, each.metadata) for each in classic.protocols),
        assignment=encode_assignment(by_topic_name(group.assignment(member_id).owned, topics)),
    )
