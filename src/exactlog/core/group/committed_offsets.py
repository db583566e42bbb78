"""The rules for OffsetCommit, TxnOffsetCommit, OffsetDelete, DeleteGroups and offset expiry."""

from collections.abc import Collection, Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from exactlog.core.group.classic_group import NO_TIMESTAMP, ClassicGroup, GroupState
from exactlog.core.group.consumer_group import ConsumerGroup
from exactlog.core.group.draft import Draft
from exactlog.core.group.group_record import GroupMetadataRecord, OffsetCommitRecord
from exactlog.core.group.limits import GroupLimits, is_lag_report, is_write_record
from exactlog.core.group.pending_offsets import pending_bytes
from exactlog.core.group.rebalancing import restart_session
from exactlog.core.group.requests import (
    NO_EXPIRY,
    CommitOutcome,
    CommitRequest,
    CommittedOffset,
    DeleteOffsetsOutcome,
    DeleteOffsetsRequest,
    NewOffset,
    TransactionalCommitRequest,
)
from exactlog.core.group.timer_keys import SessionTimer
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID, TopicPartition
from exactlog.core.model.limits import PENDING_OFFSETS_BYTES_MAX

Offsets = Mapping[TopicPartition, CommittedOffset]
Group = ClassicGroup | ConsumerGroup

_TIMESTAMP_MS_MAX: Final = 2**63 - 1
_NO_LEADER_EPOCH: Final = -1


def commit_offsets(group: Group | None, request: CommitRequest, draft: Draft) -> tuple[ErrorCode, ...]:
    """Commit the offsets of a current member, or of a non-member if the group is empty (KIP-211)."""
    error = _check_committer(group, request)
    if error is not ErrorCode.NONE:
        return (error,) * len(request.offsets)
    if isinstance(group, ClassicGroup) and group.state in {GroupState.STABLE, GroupState.PREPARING_REBALANCE}:
        restart_session(group, group.members[request.member_id], draft)
    retention_ms = request.retention_ms
    return tuple(_commit_one(request.group_id, new, draft, retention_ms=retention_ms) for new in request.offsets)


def commit_transactional_offsets(
    group: Group | None, request: TransactionalCommitRequest, draft: Draft, *, pending_bytes_now: int
) -> CommitOutcome:
    """Write offsets that take effect when the producer's transaction commits (KIP-98, KIP-447).

    If pending offsets would exceed their memory limit, the client gets a retriable error.
    """
    error = _check_transactional_committer(group, request)
    if error is ErrorCode.NONE and group is not None and (rejection := _reject_lost_partition(group, request)):
        return rejection
    size_bytes = pending_bytes_now + sum(pending_bytes(new.metadata) for new in request.offsets)
    if error is ErrorCode.NONE and size_bytes > PENDING_OFFSETS_BYTES_MAX:
        error = ErrorCode.COORDINATOR_NOT_AVAILABLE
    if error is not ErrorCode.NONE:
        return CommitOutcome((error,) * len(request.offsets))
    return CommitOutcome(tuple(_commit_one(request.group_id, new, draft) for new in request.offsets))


def _reject_lost_partition(group: Group, request: TransactionalCommitRequest) -> CommitOutcome | None:
    """Reject the transaction of a member that has lost one of its partitions, or return None. See `ownership.py`."""
    if request.member_id not in group.members:
        return None
    if isinstance(group, ConsumerGroup):
        lost = group.partition_of_another(request)
    else:
        lost = group.ownership.partition_to_reject(request, group.members[request.member_id], group.protocol_name)
    if lost is None:
        return None
    is_new = isinstance(group, ConsumerGroup) or group.ownership.note_rejection(request)
    return CommitOutcome((ErrorCode.ILLEGAL_GENERATION,) * len(request.offsets), lost if is_new else None)


def delete_offsets(
    group: Group | None, known: Collection[TopicPartition], request: DeleteOffsetsRequest, draft: Draft
) -> DeleteOffsetsOutcome:
    """Delete committed and pending offsets (KIP-496), except in topics that a member subscribes to."""
    if group is None:
        return DeleteOffsetsOutcome(error_code=ErrorCode.GROUP_ID_NOT_FOUND)
    if isinstance(group, ClassicGroup) and not is_empty(group) and not group.is_consumer_group:
        return DeleteOffsetsOutcome(error_code=ErrorCode.NON_EMPTY_GROUP)
    in_use = group.topics_in_use(topic for topic, _ in request.partitions)
    for topic_partition in request.partitions:
        if topic_partition.topic not in in_use and topic_partition in known:
            draft.record(OffsetCommitRecord(group.group_id, topic_partition, None))
    return DeleteOffsetsOutcome(
        partitions=tuple(
            ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC if topic in in_use else ErrorCode.NONE
            for topic, _ in request.partitions
        )
    )


def delete_group(group: Group | None, known: Iterable[TopicPartition], draft: Draft) -> ErrorCode:
    """Delete an empty group and all its offsets, including pending ones."""
    if group is None:
        return ErrorCode.GROUP_ID_NOT_FOUND
    if not is_empty(group):
        return ErrorCode.NON_EMPTY_GROUP
    for topic_partition in known:
        draft.record(OffsetCommitRecord(group.group_id, topic_partition, None))
    delete_membership(group, draft)
    return ErrorCode.NONE


def is_empty(group: Group) -> bool:
    """Return whether a group may be deleted, or converted to the other protocol."""
    return not group.members if isinstance(group, ConsumerGroup) else group.state is GroupState.EMPTY


def delete_membership(group: Group, draft: Draft) -> None:
    """Delete all records of an empty group except its offsets."""
    if isinstance(group, ConsumerGroup):
        for record in group.tombstones():
            draft.record(record)
        return
    draft.record(GroupMetadataRecord(group.group_id, None))
    for member_id in group.pending:
        draft.cancel_timer(SessionTimer(group.group_id, member_id))


def check_fetcher(group: ConsumerGroup, member_id: str | None, member_epoch: int) -> ErrorCode:
    """Validate an OffsetFetch. An admin client names no member."""
    if member_id is None and member_epoch < 0:
        return ErrorCode.NONE
    if member_id not in group.members:
        return ErrorCode.UNKNOWN_MEMBER_ID
    return ErrorCode.NONE if member_epoch == group.assignment(member_id).epoch else ErrorCode.STALE_MEMBER_EPOCH


def is_kept(group_id: str, offsets: Offsets, limits: GroupLimits) -> bool:
    """Return whether a group's offsets stay until their topic or the group is deleted.

    Most such offsets prevent duplicates. Those of a dead stream would expire just as retention deletes its input.
    One transactional offset keeps them all. A quiet partition may still have the plain offset of a reset or a copy.
    """
    if is_write_record(group_id) or is_lag_report(group_id):
        return bool(offsets)
    return limits.keeps_transactional_offsets and any(committed.is_transactional for committed in offsets.values())


def expire_offsets(group: Group, offsets: Offsets, pending: Collection[TopicPartition], draft: Draft) -> None:
    """Delete expired offsets (KIP-211), and the group itself if it has neither members nor offsets.

    Retention counts from the time that the group became empty, or from the commit if that time is unknown. Offsets do
    not expire during a rebalance, in subscribed topics, or in partitions that have an offset in an open transaction.
    """
    if not _may_expire(group) or is_kept(group.group_id, offsets, draft.limits):
        return
    in_use = group.topics_in_use(topic for topic, _ in offsets)
    expired = [
        topic_partition
        for topic_partition, committed in offsets.items()
        if topic_partition.topic not in in_use
        and topic_partition not in pending
        and _is_expired(group, committed, draft)
    ]
    for topic_partition in expired:
        draft.record(OffsetCommitRecord(group.group_id, topic_partition, None))
    has_nothing_left = len(expired) == len(offsets) and not pending
    if has_nothing_left and is_empty(group) and not (isinstance(group, ClassicGroup) and group.pending):
        delete_membership(group, draft)


def _check_committer(group: Group | None, request: CommitRequest) -> ErrorCode:
    is_of_generation = request.generation_id >= 0
    if group is None:
        return _check_simple_committer(request)
    if isinstance(group, ConsumerGroup):
        return _check_consumer(group, request)
    if not is_of_generation and group.state is GroupState.EMPTY:
        return ErrorCode.NONE
    if not is_of_generation and not request.member_id and request.group_instance_id is None:
        return ErrorCode.UNKNOWN_MEMBER_ID
    error = group.check_member(request.member_id, request.group_instance_id)
    if error is not ErrorCode.NONE:
        return error
    if request.generation_id != group.generation_id:
        return ErrorCode.ILLEGAL_GENERATION
    is_completing = group.state is GroupState.COMPLETING_REBALANCE
    return ErrorCode.REBALANCE_IN_PROGRESS if is_completing else ErrorCode.NONE


def _check_simple_committer(request: CommitRequest | TransactionalCommitRequest) -> ErrorCode:
    """Validate a commit to an unknown group. Only a non-member may create a group that holds just offsets."""
    if request.generation_id < 0:
        return ErrorCode.NONE
    return ErrorCode.GROUP_ID_NOT_FOUND if request.understands_missing_group else ErrorCode.ILLEGAL_GENERATION


def _check_transactional_committer(group: Group | None, request: TransactionalCommitRequest) -> ErrorCode:
    """Validate like OffsetCommit, but allow commits during a rebalance, and from non-members to an active group."""
    is_of_generation = request.generation_id >= 0
    if group is None:
        return _check_simple_committer(request)
    names_member = bool(request.member_id) or request.group_instance_id is not None
    if not is_of_generation and (is_empty(group) or not names_member):
        return ErrorCode.NONE
    if isinstance(group, ConsumerGroup):
        return _check_consumer(group, request)
    error = group.check_member(request.member_id, request.group_instance_id)
    if error is ErrorCode.NONE and request.generation_id != group.generation_id:
        error = ErrorCode.ILLEGAL_GENERATION
    return error


def _check_consumer(group: ConsumerGroup, request: CommitRequest | TransactionalCommitRequest) -> ErrorCode:
    """Validate a commit by its member epoch.

    An older epoch is accepted for partitions that the member has owned since then (KIP-1251). The epoch rises in the
    background with every rebalance, and that alone must not abort a transaction.
    """
    epoch = request.generation_id
    if epoch < 0 and not group.members:
        return ErrorCode.NONE
    if request.member_id not in group.members:
        return ErrorCode.UNKNOWN_MEMBER_ID
    current = group.assignment(request.member_id)
    if request.member_id in group.classic_members:  # it may have returned to its committed offsets when it rejoined
        return ErrorCode.NONE if epoch == current.epoch else ErrorCode.ILLEGAL_GENERATION
    if isinstance(request, CommitRequest) and not request.understands_missing_group:
        return ErrorCode.UNSUPPORTED_VERSION
    owns_all = (current.has_owned_since(epoch, new.topic_id, new.topic_partition.partition) for new in request.offsets)
    if epoch == current.epoch or (epoch < current.epoch and all(owns_all)):
        return ErrorCode.NONE
    return ErrorCode.STALE_MEMBER_EPOCH if request.understands_missing_group else ErrorCode.ILLEGAL_GENERATION


def _commit_one(group_id: str, new: NewOffset, draft: Draft, *, retention_ms: int | None = None) -> ErrorCode:
    if len(new.metadata) > draft.limits.offset_metadata_bytes_max:
        return ErrorCode.OFFSET_METADATA_TOO_LARGE
    committed = CommittedOffset(
        offset=new.offset,
        leader_epoch=new.leader_epoch,
        metadata=new.metadata,
        commit_timestamp_ms=draft.now_ms,
        topic_id=new.topic_id,
    )
    if retention_ms is not None:  # an expiry time needs the old record version, which lacks these fields
        expires_ms = min(draft.now_ms + retention_ms, _TIMESTAMP_MS_MAX)
        committed = replace(
            committed, expire_timestamp_ms=expires_ms, leader_epoch=_NO_LEADER_EPOCH, topic_id=ZERO_UUID
        )
    draft.record(OffsetCommitRecord(group_id, new.topic_partition, committed))
    return ErrorCode.NONE


def _may_expire(group: Group) -> bool:
    if isinstance(group, ConsumerGroup) or group.protocol_type is None or group.state is GroupState.EMPTY:
        return True
    return group.state is GroupState.STABLE and group.subscribed_topics() is not None


def _is_expired(group: Group, committed: CommittedOffset, draft: Draft) -> bool:
    if committed.expire_timestamp_ms != NO_EXPIRY:
        return draft.now_ms >= committed.expire_timestamp_ms
    if isinstance(group, ConsumerGroup):  # an empty group's epoch began when its last member left
        begin_ms = max(committed.commit_timestamp_ms, NO_TIMESTAMP if group.members else group.epoch.timestamp)
        return draft.now_ms - begin_ms >= draft.limits.offsets_retention_ms
    became_empty = group.protocol_type is not None and group.state is GroupState.EMPTY
    is_known = became_empty and group.state_timestamp_ms != NO_TIMESTAMP
    begin_ms = group.state_timestamp_ms if is_known else committed.commit_timestamp_ms
    return draft.now_ms - begin_ms >= draft.limits.offsets_retention_ms
