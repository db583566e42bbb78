"""DescribeLogDirs (key 35), versions 0 to 5.

Returns the data directory, its disk space, and the size of each partition's segments and delta log, without the
indexes. A null topic list selects all topics. Partitions are opened if necessary, and are omitted if they are unknown
or cannot be opened. An in-memory broker reports the directory `memory` with unknown disk space. The directory is never
cordoned.

With exactlog's field `backup_ticket`, the request instead asks for a cut of the backup. That needs ALTER on CLUSTER.
With `segments_of`, it asks for a topic's segments, which needs only DESCRIBE on that topic. The error code still
reports the cluster permission, as another broker's would, so the client learns whether ListGroups shows it all groups.

Errors: CLUSTER_AUTHORIZATION_FAILED, KAFKA_STORAGE_ERROR.
"""

import shutil
from collections import defaultdict
from collections.abc import Coroutine, Iterable

from exactlog.broker.handling.turns import in_turns
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.describe_log_dirs import (
    NO_TICKET,
    BackupHealth,
    DescribeLogDirsPartition,
    DescribeLogDirsRequest,
    DescribeLogDirsResponse,
    DescribeLogDirsResult,
    DescribeLogDirsTopic,
    PartitionSegments,
    TopicSegments,
)
from exactlog.storage.guarded_clock import deletion_time_ms
from exactlog.storage.maintenance.misdated_segments import expected_dates
from exactlog.storage.partition.partition_log import PartitionLog

MEMORY = "memory"
UNKNOWN_BYTES = -1


def handle(
    request: DescribeLogDirsRequest, context: RequestContext
) -> DescribeLogDirsResponse | Coroutine[None, None, DescribeLogDirsResponse]:
    if request.backup_ticket != NO_TICKET:
        return _back_up(request.backup_ticket, context)
    if request.segments_of:
        return _list_segments(request.segments_of, context)
    if not context.allows(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
        return DescribeLogDirsResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    requested = _requested(request, context)
    closed = closed_partitions(context.broker.topics, requested)
    return _respond_when_open(requested, context, closed) if closed else _respond(requested, context)


async def _back_up(ticket: int, context: RequestContext) -> DescribeLogDirsResponse:
    if not context.allows(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):
        return DescribeLogDirsResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    backups = context.broker.backups
    return DescribeLogDirsResponse(backup=None if backups is None else await backups.status(ticket))


async def _list_segments(name: str, context: RequestContext) -> DescribeLogDirsResponse:
    """Return the segments, or none if the topic is missing or hidden, or one of its partitions is offline."""
    error_code = (
        ErrorCode.NONE if context.allows_on_cluster(Operation.DESCRIBE) else ErrorCode.CLUSTER_AUTHORIZATION_FAILED
    )
    broker = context.broker
    topic = broker.topics.by_name(name)
    if topic is None or not context.would_allow(Operation.DESCRIBE, ResourceType.TOPIC, name):
        return DescribeLogDirsResponse(error_code=error_code)
    listed = []
    async for index in in_turns(range(topic.partition_count)):
        await broker.topics.open(name, index)
        partition = broker.topics.open_partition(name, index)
        if partition is None or partition.failure is not None:
            return DescribeLogDirsResponse(error_code=error_code)
        listed.append(
            PartitionSegments(
                partition_index=index,
                start_offset=partition.log_start_offset,
                end_offsets=tuple(segment.next_offset for segment in partition.segments),
                sizes=tuple(segment.size for segment in partition.segments),
                newest_ms=tuple(expected_dates(partition, topic.config, broker.clock)),
            )
        )
    segments = TopicSegments(
        now_ms=deletion_time_ms(broker.clock),
        check_interval_ms=broker.config.retention_check_interval_ms,
        delete_delay_ms=topic.config.file_delete_delay_ms,
        partitions=tuple(listed),
        is_disk_full=broker.disk_reserve.shortage is not None,
    )
    return DescribeLogDirsResponse(error_code=error_code, segments=segments)


def _requested(request: DescribeLogDirsRequest, context: RequestContext) -> list[TopicPartition]:
    if request.topics is None:
        topics = context.broker.topics.topics()
        return [TopicPartition(topic.name, index) for topic in topics for index in range(topic.partition_count)]
    named = (TopicPartition(topic.topic, index) for topic in request.topics for index in topic.partitions)
    return list(dict.fromkeys(named))


async def _respond_when_open(
    requested: Iterable[TopicPartition], context: RequestContext, closed: list[TopicPartition]
) -> DescribeLogDirsResponse:
    for key in closed:  # one at a time, to leave the opening threads free for other requests
        await context.broker.topics.open(key.topic, key.partition)
    return _respond(requested, context)


def _respond(requested: Iterable[TopicPartition], context: RequestContext) -> DescribeLogDirsResponse:
    by_topic: defaultdict[str, list[DescribeLogDirsPartition]] = defaultdict(list)
    for key in requested:
        partition = context.broker.topics.partition(key.topic, key.partition)
        if isinstance(partition, PartitionLog):
            size = partition.committed.stored_bytes
            by_topic[key.topic].append(DescribeLogDirsPartition(partition_index=key.partition, partition_size=size))
    topics = tuple(
        DescribeLogDirsTopic(name=name, partitions=tuple(partitions)) for name, partitions in by_topic.items()
    )
    directory = _directory(topics, context)
    return DescribeLogDirsResponse(results=(directory,))


def _backup_health(context: RequestContext) -> BackupHealth | None:
    if context.broker.backups is None:
        return None
    summary = context.broker.backups.summary()
    age_ms = -1 if summary.complete_ms is None else max(0, context.broker.clock.now_ms() - summary.complete_ms)
    error = summary.error
    if error and not context.allows(Operation.ALTER, ResourceType.CLUSTER, CLUSTER_NAME):  # It names the location.
        error = "the broker's log has the reason"
    return BackupHealth(age_ms=age_ms, error=error, warning=summary.warning)


def _directory(topics: tuple[DescribeLogDirsTopic, ...], context: RequestContext) -> DescribeLogDirsResult:
    path = context.broker.config.data_dir
    backup = _backup_health(context)
    if path is None:
        return DescribeLogDirsResult(
            log_dir=MEMORY, topics=topics, total_bytes=UNKNOWN_BYTES, usable_bytes=UNKNOWN_BYTES, backup=backup
        )
    try:
        disk = shutil.disk_usage(path)
    except OSError as error:
        log_rejection("DescribeLogDirs", ErrorCode.KAFKA_STORAGE_ERROR, f"cannot read the disk usage: {error}")
        return DescribeLogDirsResult(error_code=ErrorCode.KAFKA_STORAGE_ERROR, log_dir=str(path.absolute()))
    return DescribeLogDirsResult(
        log_dir=str(path.absolute()),
        topics=topics,
        total_bytes=disk.total,
        usable_bytes=disk.free,
        backup=backup,
        is_full=context.broker.disk_reserve.shortage is not None,
        clock_jump_ms=context.broker.clock_watch.jump_ms(),
        stored_ahead_ms=context.broker.clock_watch.stored_ahead_ms(),
    )
