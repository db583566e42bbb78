"""ListOffsets (key 2), versions 0 to 11.

Finds the first record at or after a timestamp, ignoring transaction markers. These timestamps are special:

    -1      the high watermark, or the last stable offset with read_committed
    -2, -4  the log start offset
    -3      the record with the largest timestamp
    -5, -6  tiered storage offsets; always not found, as in Kafka without tiered storage

So is exactlog's own `DELETED_RECORDS_END`.

Version 0 returns a list, which holds the offset that version 1 would return or is empty.

Errors: UNKNOWN_TOPIC_OR_PARTITION, TOPIC_AUTHORIZATION_FAILED, INVALID_REQUEST (duplicate partition, invalid isolation
level), FENCED_LEADER_EPOCH, UNKNOWN_LEADER_EPOCH, UNSUPPORTED_VERSION (a special timestamp that the version lacks),
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE.
"""

from collections import Counter
from collections.abc import Coroutine

from exactlog.broker.handling.leader_epochs import leader_epoch_error
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, find_partition, open_partitions
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DecodeError, KafkaError
from exactlog.core.model.ids import ZERO_UUID, Offset, TopicPartition
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.core.model.steps import Steps, run_steps
from exactlog.core.protocol.messages.list_offsets import (
    DELETED_RECORDS_END,
    ListOffsetsPartition,
    ListOffsetsPartitionResponse,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopicResponse,
)
from exactlog.storage.partition.partition_log import PartitionLog
from exactlog.storage.segments.record_count import count_records
from exactlog.storage.segments.time_lookup import FoundRecord

LATEST, EARLIEST, MAX_TIMESTAMP, EARLIEST_LOCAL, LATEST_TIERED, EARLIEST_PENDING_UPLOAD = -1, -2, -3, -4, -5, -6
SPECIAL_TIME_SINCE = {
    LATEST: 0,
    EARLIEST: 0,
    MAX_TIMESTAMP: 7,
    EARLIEST_LOCAL: 8,
    LATEST_TIERED: 9,
    EARLIEST_PENDING_UPLOAD: 11,
}
READ_COMMITTED = IsolationLevel.READ_COMMITTED
ISOLATION_LEVELS = frozenset(IsolationLevel)
_NOTHING = FoundRecord(-1, -1, -1)


def handle(
    request: ListOffsetsRequest, context: RequestContext
) -> ListOffsetsResponse | Coroutine[None, None, ListOffsetsResponse]:
    closed = closed_partitions(
        context.broker.topics,
        (TopicPartition(topic.name, part.partition_index) for topic in request.topics for part in topic.partitions),
    )
    times = {part.timestamp for topic in request.topics for part in topic.partitions}
    counts = any(part.count_from >= 0 for topic in request.topics for part in topic.partitions)
    is_search = counts or MAX_TIMESTAMP in times or max(times, default=LATEST) >= 0
    if closed or is_search:
        return _handle_slowly(request, context, closed, is_search=is_search)
    return run_steps(_respond(request, context))


async def _handle_slowly(
    request: ListOffsetsRequest, context: RequestContext, closed: list[TopicPartition], *, is_search: bool
) -> ListOffsetsResponse:
    if closed:
        await open_partitions(context.broker.topics, closed)
    if not is_search:
        return run_steps(_respond(request, context))
    context.cancel_when_abandoned()
    return await context.broker.searches.run(_respond(request, context))


def _respond(request: ListOffsetsRequest, context: RequestContext) -> Steps[ListOffsetsResponse]:
    counts = Counter((topic.name, part.partition_index) for topic in request.topics for part in topic.partitions)
    topics = []
    for topic in request.topics:
        partitions = []
        for part in topic.partitions:
            if count := counts.pop((topic.name, part.partition_index), 0):  # one entry per partition
                partitions.append((yield from _look_up(request, context, topic.name, part, is_duplicate=count > 1)))
                yield None
        if partitions:
            # An error may be a denial, which must not reveal the id.
            has_id = request.wants_topic_ids and any(not part.error_code for part in partitions)
            known = context.broker.topics.by_name(topic.name) if has_id else None
            topic_id = ZERO_UUID if known is None else known.topic_id
            topics.append(ListOffsetsTopicResponse(name=topic.name, partitions=tuple(partitions), topic_id=topic_id))
    return ListOffsetsResponse(topics=tuple(topics))


def _look_up(
    request: ListOffsetsRequest,
    context: RequestContext,
    topic: str,
    part: ListOffsetsPartition,
    *,
    is_duplicate: bool,
) -> Steps[ListOffsetsPartitionResponse]:
    try:
        if not context.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic):
            raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
        if is_duplicate or request.isolation_level not in ISOLATION_LEVELS:
            raise KafkaError(ErrorCode.INVALID_REQUEST)
        if part.timestamp < 0 and context.api_version < SPECIAL_TIME_SINCE.get(part.timestamp, 2**15):
            raise KafkaError(ErrorCode.UNSUPPORTED_VERSION)
        partition = _find_partition(context, topic, part)
        found = yield from _find(request, context, partition, part.timestamp)
        record_count = -1
        if part.count_from >= 0 and context.allows(Operation.READ, ResourceType.TOPIC, topic):
            record_count = yield from _count(request, partition, range(part.count_from, part.count_to))
    except KafkaError as error:
        return ListOffsetsPartitionResponse(partition_index=part.partition_index, error_code=error.error_code)
    except (DamageError, DecodeError, OSError) as fault:
        reason = f"cannot search {topic}-{part.partition_index}: {fault}"
        log_rejection("ListOffsets", ErrorCode.KAFKA_STORAGE_ERROR, reason)
        return ListOffsetsPartitionResponse(
            partition_index=part.partition_index, error_code=ErrorCode.KAFKA_STORAGE_ERROR
        )
    if context.api_version == 0:
        offsets = (found.offset,) if found.offset >= 0 and part.max_num_offsets > 0 else ()
        return ListOffsetsPartitionResponse(partition_index=part.partition_index, old_style_offsets=offsets)
    return ListOffsetsPartitionResponse(
        partition_index=part.partition_index,
        timestamp=found.timestamp_ms,
        offset=found.offset,
        leader_epoch=found.leader_epoch if context.api_version >= 4 else -1,
        record_count=record_count,
    )


def _find_partition(context: RequestContext, topic: str, part: ListOffsetsPartition) -> PartitionLog:
    found = find_partition(context.broker.topics, topic, part.partition_index)
    if isinstance(found, ErrorCode):
        raise KafkaError(found)
    epoch_error = leader_epoch_error(context, part.current_leader_epoch)
    if epoch_error is not None:
        raise KafkaError(epoch_error)
    return found


def _find(
    request: ListOffsetsRequest, context: RequestContext, partition: PartitionLog, time: int
) -> Steps[FoundRecord]:
    is_committed_only = request.isolation_level == READ_COMMITTED
    end = partition.last_stable_offset if is_committed_only else partition.high_watermark
    if time == DELETED_RECORDS_END:
        return FoundRecord(partition.table.deleted_records_end, -1, -1)
    match time:
        case -1:
            return FoundRecord(end, -1, context.broker.leader_epoch)
        case -2 | -4:
            return FoundRecord(partition.log_start_offset, -1, _epoch_of_log_start(partition, context))
        case -5 | -6:
            return _NOTHING
        case -3:
            return (yield from partition.committed.find_latest_in_time(end_offset=end)) or _NOTHING
        case _:
            return (yield from partition.committed.find_by_time(time, end_offset=end)) or _NOTHING


def _count(request: ListOffsetsRequest, partition: PartitionLog, offsets: range) -> Steps[int]:
    """Count the records that a consumer gets from a range. Return -1 unless all of the range is readable."""
    is_committed_only = request.isolation_level == READ_COMMITTED
    end = partition.last_stable_offset if is_committed_only else partition.high_watermark
    if not partition.log_start_offset <= offsets.start <= offsets.stop <= end:
        return -1
    if not is_committed_only or not offsets:
        return (yield from count_records(partition.segments, offsets, ()))
    aborted = partition.committed.aborted_transactions(Offset(offsets.start), Offset(offsets.stop))
    return (yield from count_records(partition.segments, offsets, aborted))


def _epoch_of_log_start(partition: PartitionLog, context: RequestContext) -> int:
    """Return the leader epoch of the first record, or the current epoch if there is none."""
    start = partition.log_start_offset
    epochs = [entry.epoch for entry in partition.table.leader_epochs if entry.start_offset <= start]
    return epochs[-1] if epochs else context.broker.leader_epoch
