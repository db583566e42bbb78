"""OffsetForLeaderEpoch (key 23), versions 0 to 4.

Returns the highest known epoch at or below the requested one, and its end offset. Clients use it to detect log
truncation (KIP-320). An epoch newer than all known ones returns -1 for both. The replica id is ignored, because there
is only one replica. One partition of a request can also request commit spans (docs/formats/commit_spans.md), or
its archives.

Errors: UNKNOWN_TOPIC_OR_PARTITION, TOPIC_AUTHORIZATION_FAILED, FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH,
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE, INVALID_REQUEST (too many spans), and those of the group coordinator
(archives).
"""

import asyncio
from collections.abc import Coroutine

from msgspec.structs import replace

from exactlog.broker.handling.archive_lookup import find_archives
from exactlog.broker.handling.leader_epochs import leader_epoch_error
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, find_partition, open_partitions
from exactlog.core.deltalog.table_history import compacted_end
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DecodeError
from exactlog.core.model.ids import LeaderEpoch, TopicPartition
from exactlog.core.protocol.messages.offset_for_leader_epoch import (
    SPANS_PER_REQUEST_MAX,
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopic,
    OffsetForLeaderTopicResult,
    OffsetSpan,
)
from exactlog.storage.deltalog.files import DeltaLogFiles
from exactlog.storage.deltalog.table_versions import TableVersions


def handle(
    request: OffsetForLeaderEpochRequest, context: RequestContext
) -> OffsetForLeaderEpochResponse | Coroutine[None, None, OffsetForLeaderEpochResponse]:
    closed = closed_partitions(
        context.broker.topics,
        (TopicPartition(topic.topic, part.partition) for topic in request.topics for part in topic.partitions),
    )
    if any(part.span_offsets or part.wants_archives for topic in request.topics for part in topic.partitions):
        return _respond_with_details(request, context, closed)
    return _respond_when_open(request, context, closed) if closed else _respond(request, context)


async def _respond_when_open(
    request: OffsetForLeaderEpochRequest, context: RequestContext, closed: list[TopicPartition]
) -> OffsetForLeaderEpochResponse:
    await open_partitions(context.broker.topics, closed)
    return _respond(request, context)


async def _respond_with_details(
    request: OffsetForLeaderEpochRequest, context: RequestContext, closed: list[TopicPartition]
) -> OffsetForLeaderEpochResponse:
    response = await _respond_when_open(request, context, closed) if closed else _respond(request, context)
    is_alone = sum(len(topic.partitions) for topic in request.topics) == 1
    topics = []
    for topic, found in zip(request.topics, response.topics, strict=True):
        results = []
        for part, result in zip(topic.partitions, found.partitions, strict=True):
            if not is_alone or len(part.span_offsets) > SPANS_PER_REQUEST_MAX:
                results.append(EpochEndOffset(error_code=ErrorCode.INVALID_REQUEST, partition=part.partition))
            elif result.error_code:
                results.append(result)
            elif part.wants_archives:
                known = await find_archives(context, TopicPartition(topic.topic, part.partition))
                results.append(replace(result, **{"error_code" if isinstance(known, ErrorCode) else "archives": known}))
            else:
                results.append(await _with_spans(context, topic, part, result))
        topics.append(replace(found, partitions=tuple(results)))
    return replace(response, topics=tuple(topics))


async def _with_spans(
    context: RequestContext, topic: OffsetForLeaderTopic, part: OffsetForLeaderPartition, result: EpochEndOffset
) -> EpochEndOffset:
    partition = find_partition(context.broker.topics, topic.topic, part.partition)
    assert not isinstance(partition, ErrorCode), "the result has no error, and nothing was awaited since"
    name, newest, end_offset = f"{topic.topic}-{part.partition}", partition.table.version, partition.high_watermark
    now_ms = context.broker.clock.now_ms()
    unpublished = partition.unpublished_times

    def read() -> tuple[OffsetSpan, ...]:
        files = DeltaLogFiles(partition.files.filesystem, partition.directory)
        versions = TableVersions(files, table=name, newest=newest)
        spans = versions.commit_spans(part.span_offsets, end_offset=end_offset, now_ms=now_ms, unpublished=unpublished)
        return tuple(OffsetSpan(after_ms=each.after_ms, until_ms=each.until_ms) for each in spans)

    try:
        return replace(result, spans=await asyncio.to_thread(read))
    except (DamageError, DecodeError, OSError) as fault:
        log_rejection("OffsetForLeaderEpoch", ErrorCode.KAFKA_STORAGE_ERROR, f"cannot read versions of {name}: {fault}")
        return EpochEndOffset(error_code=ErrorCode.KAFKA_STORAGE_ERROR, partition=part.partition)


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
        trimmed_timestamp=table.trimmed_timestamp,
        expired_timestamp=table.expired_timestamp,
    )
