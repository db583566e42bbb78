"""Handles the partition of a DeleteRecords request that has exactlog's field `erasure_offset`."""

from collections.abc import Sequence
from typing import Final

from exactlog.broker.services import BrokerServices, allows_format
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.delete_records import CHECK_ERASURE, STILL_RUNNING, ErasureStatus
from exactlog.storage.partition.partition_log import PartitionLog

_WAIT_MS_MAX: Final = 5_000


async def erasure_status(
    broker: BrokerServices, partition: PartitionLog, offsets: Sequence[int], *, timeout_ms: int
) -> tuple[ErrorCode, ErasureStatus]:
    """Check that a partition allows erasure, start those at some offsets, and await the last one.

    Nothing is started if the last offset is `CHECK_ERASURE`.
    """
    *others, erasure_offset = offsets
    topic = broker.topics.by_name(partition.topic_partition.topic)
    if broker.erasures is None or topic is None:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER, ErasureStatus()
    if "compact" in topic.config.cleanup_policy:
        return ErrorCode.POLICY_VIOLATION, ErasureStatus(error_message="the topic is compacted")
    if not allows_format(broker.cluster, ClusterFormat.RELEASE_0_2):
        return ErrorCode.POLICY_VIOLATION, ErasureStatus(error_message="run `exactlog cluster upgrade` first")
    if erasure_offset == CHECK_ERASURE:
        return ErrorCode.NONE, ErasureStatus(is_cluster=broker.cluster is not None)
    wait_s = min(timeout_ms, _WAIT_MS_MAX) / 1000
    try:
        count = await broker.erasures.outcome(partition, erasure_offset, wait_s=wait_s, together_with=others)
    except KafkaError as error:
        return error.error_code, ErasureStatus(error_message=str(error))
    return ErrorCode.NONE, ErasureStatus(record_count=STILL_RUNNING if count is None else count)
