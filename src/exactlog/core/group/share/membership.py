"""The rules for ShareGroupHeartbeat.

One broker serves all partitions, so every member is assigned all partitions of its topics. Nothing is ever revoked,
because the locks on records keep the members apart.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from exactlog.core.group.requests import Client
from exactlog.core.group.share.share_group_format import AssignedTopic, ShareKey, ShareKind, StoredGroup, StoredMember
from exactlog.core.group.share.state import ShareDraft, ShareGroup
from exactlog.core.model.decisions import CancelTimer, SetTimer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import GROUP_METADATA_BYTES_MAX

_JOIN_EPOCH: Final = 0
_LEAVE_EPOCH: Final = -1


class ShareMemberTimer(Struct, frozen=True):
    """Expires when a member has sent no heartbeat for its session timeout."""

    group_id: str
    member_id: str


class ShareHeartbeat(Struct, frozen=True, kw_only=True):
    """A request. A field that is None has not changed. `find_topic` returns None for a topic that does not exist."""

    member_id: str
    member_epoch: int
    rack_id: str | None
    topic_names: tuple[str, ...] | None
    client: Client
    session_timeout_ms: int
    members_max: int
    find_topic: Callable[[str], AssignedTopic | None]


class ShareMembership(Struct, frozen=True):
    """The result of a heartbeat. `assignment` is None if the member already has it."""

    epoch: int
    assignment: tuple[AssignedTopic, ...] | None = None


def share_heartbeat(group: ShareGroup, request: ShareHeartbeat, draft: ShareDraft) -> ShareMembership:
    """Add, update or remove a member.

    Raises:
        KafkaError: the member is unknown or fenced, or the group is full.
    """
    old = _find_member(group, request)
    if request.member_epoch == _LEAVE_EPOCH:
        remove_share_member(group, request.member_id, draft)
        return ShareMembership(_LEAVE_EPOCH)
    names = old.topic_names if request.topic_names is None else tuple(sorted(set(request.topic_names)))
    new = replace(
        old,
        session_timeout_ms=request.session_timeout_ms,
        rack_id=request.rack_id or old.rack_id,
        client_id=request.client.client_id,
        client_host=request.client.host,
        topic_names=names,
        assignment=tuple(filter(None, map(request.find_topic, names))),
    )
    epoch = group.epoch
    if (new.topic_names, new.assignment) != (old.topic_names, old.assignment):
        _check_size(group, request.member_id, names)
        epoch += 1
        write_group(group.group_id, epoch, draft)
    if epoch != old.epoch:
        new = replace(new, epoch=epoch, previous_epoch=request.member_epoch)
    if new != old:
        draft.write(ShareKey(kind=ShareKind.MEMBER, group_id=group.group_id, member_id=request.member_id), new)
    draft.timers.append(SetTimer(ShareMemberTimer(group.group_id, request.member_id), new.session_timeout_ms))
    is_known = request.topic_names is None and request.member_epoch == old.epoch and new.assignment == old.assignment
    return ShareMembership(epoch, None if is_known else new.assignment)


def remove_share_member(group: ShareGroup, member_id: str, draft: ShareDraft) -> None:
    """Remove a member. Its locks stay, because its last acknowledgements may still arrive on another connection."""
    draft.write(ShareKey(kind=ShareKind.MEMBER, group_id=group.group_id, member_id=member_id), None)
    draft.timers.append(CancelTimer(ShareMemberTimer(group.group_id, member_id)))
    write_group(group.group_id, group.epoch + 1, draft)


def write_group(group_id: str, epoch: int, draft: ShareDraft) -> None:
    draft.write(ShareKey(kind=ShareKind.GROUP, group_id=group_id), StoredGroup(epoch=epoch))


def _find_member(group: ShareGroup, request: ShareHeartbeat) -> StoredMember:
    member = group.members.get(request.member_id)
    if member is not None:
        # A member still has the previous epoch if a response was lost.
        if request.member_epoch not in (_JOIN_EPOCH, _LEAVE_EPOCH, member.epoch, member.previous_epoch):
            raise KafkaError(ErrorCode.FENCED_MEMBER_EPOCH, f"The member's epoch is {member.epoch}. Join again.")
        return member
    if request.member_epoch != _JOIN_EPOCH:
        raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "The group has no member with this id. Join again.")
    if len(group.members) >= request.members_max:
        message = f"The group already has {request.members_max} members. Raise group.share.max.size."
        raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)
    return StoredMember()


def _check_size(group: ShareGroup, member_id: str, names: tuple[str, ...]) -> None:
    others = (member.topic_names for other_id, member in group.members.items() if other_id != member_id)
    if sum(sum(map(len, each)) for each in (names, *others)) > GROUP_METADATA_BYTES_MAX:
        message = f"The group's subscriptions would exceed {GROUP_METADATA_BYTES_MAX} bytes."
        raise KafkaError(ErrorCode.GROUP_MAX_SIZE_REACHED, message)
