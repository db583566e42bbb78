"""ShareGroupHeartbeat (key 76), version 1 (KIP-932).

Joins, stays in or leaves a share group, and returns the member's epoch and partitions. See
`core.group.share.membership`.

Errors: GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST, UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH,
GROUP_MAX_SIZE_REACHED, GROUP_ID_NOT_FOUND (also for a consumer group), UNSUPPORTED_VERSION (the cluster is not
upgraded), NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Iterable

from exactlog.broker.handling.share_shard import ShareShard, check_member_id, require_on_group
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.reconciliation import JOIN_EPOCH
from exactlog.core.group.requests import Client
from exactlog.core.group.share.membership import ShareHeartbeat, ShareMembership, share_heartbeat
from exactlog.core.group.share.share_group_format import AssignedTopic
from exactlog.core.group.share.state import ShareDraft
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.consumer_group_heartbeat import HeartbeatAssignment, HeartbeatTopicPartitions
from exactlog.core.protocol.messages.share_group_heartbeat import (
    ShareGroupHeartbeatRequest,
    ShareGroupHeartbeatResponse,
)


async def handle(request: ShareGroupHeartbeatRequest, context: RequestContext) -> ShareGroupHeartbeatResponse:
    try:
        _check(request, context)
        return await _execute(request, context)
    except KafkaError as error:
        if error.error_code is ErrorCode.GROUP_ID_NOT_FOUND and request.member_epoch == JOIN_EPOCH:
            # librdkafka drops the message, and reports that the group does not exist.
            log_rejection("ShareGroupHeartbeat", error.error_code, f"group {request.group_id!r}: {error}")
        return ShareGroupHeartbeatResponse(error_code=error.error_code, error_message=str(error))


def _check(request: ShareGroupHeartbeatRequest, context: RequestContext) -> None:
    require_on_group(Operation.READ, request.group_id, context)
    check_member_id(request.member_id)
    names = request.subscribed_topic_names or ()
    if not all(context.allows(Operation.DESCRIBE, ResourceType.TOPIC, name) for name in names):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    if not request.group_id.strip() or request.rack_id == "":
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The group id and the rack id must not be empty.")
    if request.member_epoch < -1:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "The member epoch must be at least -1.")
    if request.member_epoch == JOIN_EPOCH and not names:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "A joining member must subscribe to a topic.")


async def _execute(request: ShareGroupHeartbeatRequest, context: RequestContext) -> ShareGroupHeartbeatResponse:
    def find_topic(name: str) -> AssignedTopic | None:
        topic = context.broker.topics.by_name(name)
        return None if topic is None else AssignedTopic(topic_id=topic.topic_id, partition_count=topic.partition_count)

    def decide(draft: ShareDraft) -> ShareMembership:
        group = shard.machine.find(request.group_id, may_create=request.member_epoch == JOIN_EPOCH)
        return share_heartbeat(group, heartbeat, draft)

    shard = await ShareShard.load(request.group_id, context.broker)
    config = shard.config()
    heartbeat = ShareHeartbeat(
        member_id=request.member_id,
        member_epoch=request.member_epoch,
        rack_id=request.rack_id,
        topic_names=request.subscribed_topic_names,
        client=Client(context.client_id or "", f"/{context.client_host}"),
        session_timeout_ms=config.share_session_timeout_ms,
        members_max=context.broker.config.group_share_max_size,
        find_topic=find_topic,
    )
    membership = await shard.commit(decide)
    return ShareGroupHeartbeatResponse(
        member_id=request.member_id,
        member_epoch=membership.epoch,
        heartbeat_interval_ms=config.share_heartbeat_interval_ms if membership.epoch > 0 else 0,
        assignment=None if membership.assignment is None else _assignment(membership.assignment),
    )


def _assignment(topics: Iterable[AssignedTopic]) -> HeartbeatAssignment:
    return HeartbeatAssignment(
        topic_partitions=tuple(
            HeartbeatTopicPartitions(topic_id=each.topic_id, partitions=tuple(range(each.partition_count)))
            for each in topics
        )
    )
