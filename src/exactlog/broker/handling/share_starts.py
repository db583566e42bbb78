"""Finds the offset at which a share group starts to read a partition. The functions raise `KafkaError`."""

from functools import partial

from exactlog.broker.handling.share_shard import ShareShard
from exactlog.broker.rejection_log import logged_error
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.group_configs import GroupConfig
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.share_group_format import StoredWindow
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError, DecodeError, KafkaError
from exactlog.storage.partition.partition_log import PartitionLog


def deliverable_end(log: PartitionLog, config: GroupConfig) -> int:
    """Return the first offset that the group's isolation level withholds."""
    return log.last_stable_offset if config.share_isolation_level == "read_committed" else log.high_watermark


async def first_window(shard: ShareShard, topic: Topic, log: PartitionLog) -> StoredWindow:
    """Return the window with which the group would start now."""
    key = SharePartition(shard.group_id, topic.topic_id, log.topic_partition.partition)
    first_count = shard.machine.first_partition_count(key, topic.partition_count)
    offset: int = log.log_start_offset
    if key.partition < first_count:  # all records of an added partition are newer than the group
        offset = await _reset_offset(shard, log)
    return StoredWindow(start_offset=offset, first_partition_count=first_count)


async def start_window(shard: ShareShard, topic: Topic, log: PartitionLog) -> None:
    """Create the group's window in a partition, unless a concurrent request is quicker."""
    stored = await first_window(shard, topic, log)
    if shard.group_id not in shard.machine.groups or log.failure is not None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)
    key = SharePartition(shard.group_id, topic.topic_id, log.topic_partition.partition)
    if shard.machine.window(key) is None:
        shard.decide(partial(shard.machine.start_windows, {key: stored}))


async def _reset_offset(shard: ShareShard, log: PartitionLog) -> int:
    config = shard.config()
    if config.share_auto_offset_reset == "earliest":
        return log.log_start_offset
    end_offset = deliverable_end(log, config)
    if config.reset_age_ms is None:
        return end_offset
    time_ms = max(0, shard.broker.clock.now_ms() - config.reset_age_ms)
    try:
        found = await shard.broker.searches.run(log.committed.find_by_time(time_ms, end_offset=end_offset))
    except (DamageError, DecodeError, OSError) as error:
        reason = f"cannot search {log.topic_partition} by time: {error}"
        raise logged_error("a share group request", ErrorCode.KAFKA_STORAGE_ERROR, reason) from error
    return end_offset if found is None else found.offset
