"""OffsetForLeaderEpoch (key 23), versions 0 to 4.

Returns the highest known epoch at or below the requested one, and its end offset. Clients use it to detect log
truncation (KIP-320). An epoch newer than all known ones returns -1 for both. The replica id is ignored, because there
is only one replica.

Errors: UNKNOWN_TOPIC_OR_PARTITION, TOPIC_AUTHORIZATION_FAILED, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH,
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE.
"""

from collections.abc import Coroutine

from exactlog.broker.handling.leader_epochs import leader_epoch_error
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, find_partition, open_partitions
from exactlog.core.deltalog.table_history import compacted_end
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import LeaderEpoch, TopicPartition
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
    OffsetForLeaderTopicResult,
)


def handle(
    request: OffsetForLeaderEpochRequest, context: RequestContext
) -> OffsetForLeaderEpochResponse | Coroutine[None, None, OffsetForLeaderEpochResponse]:
    closed = closed_partitions(
        context.broker.topics,
        (TopicPartition(topic.topic, part.partition) for topic in request.topics for part in topic.partitions),
    )
    return _respond_when_open(request, context, closed) if closed else _respond(request, context)


async def _respond_when_open(
    request: OffsetForLeaderEpochRequest, context: RequestContext, closed: list[TopicPartition]
) -> OffsetForLeaderEpochResponse:
    await open_partitions(context.broker.topics, closed)
    return _respond(request, context)


def _respond(request: OffsetForLeaderEpochRequest, context: RequestContext) -> OffsetForLeaderEpochResponse:
    sees_all = context.allows_on_cluster(Operation.CLUSTER_ACTION)
    return OffsetForLeaderEpochResponse(
        topics=tuple(
            OffsetForLeaderTopicResult(
                topic=topic.topic,
                partitions=tuple([_find_end(context, topic, part, is_allowed=is_allowed) for part in topic.partitions]),
            )
            for topic in request.topics
            for is_allowed in (sees_all or context.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic.topic),)
        )
    )


def _find_end(
    context: RequestContext, topic: OffsetForLeaderTopic, part: OffsetForLeaderPartition, *, is_allowed: bool
) -> EpochEndOffset:
    if not is_allowed:
        return EpochEndOffset(error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED, partition=part.partition)
    partition = find_partition(context.broker.topics, topic.topic, part.partition)
    if isinstance(partition, ErrorCode):
        return EpochEndOffset(error_code=partition, partition=part.partition)
    epoch_error = leader_epoch_error(context, part.current_leader_epoch)
    if epoch_error is not None:
        return EpochEndOffset(error_code=epoch_error, partition=part.partition)
    end = partition.table.end_offset_for_epoch(
        part.leader_epoch,
        leader_epoch=LeaderEpoch(context.broker.leader_epoch),
        log_end_offset=partition.high_watermark,
    )
    table = partition.table
    return EpochEndOffset(
        partition=part.partition,
        leader_epoch=end.epoch,
        end_offset=end.end_offset,
        deleted_records_end=table.deleted_records_end if table.log_start_offset else -1,
        deleted_records_epoch=table.deleted_records_epoch,
        removed_tombstones_end=table.removed_tombstones_end,
        compacted_end=compacted_end(table),
        restored_epoch=context.broker.restored_epoch,
    )
