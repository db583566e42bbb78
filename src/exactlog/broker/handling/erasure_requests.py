"""Handles the partition of a DeleteRecords request that has exactlog's field `erasure_offset` or `key_erasure`."""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from exactlog.broker.request_context import RequestContext
from exactlog.broker.services import BrokerServices, allows_format
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.cluster_formats import ClusterFormat
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.delete_records import CHECK_ERASURE, STILL_RUNNING, ErasureStatus, KeyErasure
from exactlog.storage.partition.partition_log import PartitionLog

_WAIT_MS_MAX: Final = 5_000
_COMPACTED: Final = (
    "the topic is compacted, so write a tombstone for the key, and set max.compaction.lag.ms to limit how long its "
    "older records stay"
)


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


def may_search_copies(context: RequestContext, topic: str, erasure: KeyErasure | None) -> bool:
    """Return whether this is a search for copies of records that the user may delete.

    Any topic can be a processor's dead-letter topic, so that search must not need a right to each topic's records.
    """
    if erasure is None or not (erasure.is_search and erasure.sources):
        return False
    may_delete = all(context.allows(Operation.DELETE, ResourceType.TOPIC, each) for each in erasure.sources)
    return may_delete and context.allows(Operation.DESCRIBE, ResourceType.TOPIC, topic)


async def key_erasure_status(
    context: RequestContext, partition: PartitionLog, erasure: KeyErasure, *, timeout_ms: int
) -> tuple[ErrorCode, ErasureStatus]:
    """Check that a partition allows an erasure or a search by key, start it, and wait briefly for its end."""
    broker = context.broker
    topic = broker.topics.by_name(partition.topic_partition.topic)
    if broker.erasures is None or topic is None:
        return ErrorCode.NOT_LEADER_OR_FOLLOWER, ErasureStatus()
    try:
        if b"" in erasure.keys:
            raise KafkaError(ErrorCode.INVALID_REQUEST, "a key is empty")
        if not (erasure.is_search and erasure.sources):
            if "compact" in topic.config.cleanup_policy:
                raise KafkaError(ErrorCode.POLICY_VIOLATION, _COMPACTED)
            if not allows_format(broker.cluster, ClusterFormat.RELEASE_0_2):
                raise KafkaError(ErrorCode.POLICY_VIOLATION, "run `exactlog cluster upgrade` first")
        status = await broker.erasures.key_outcome(partition, erasure, wait_s=min(timeout_ms, _WAIT_MS_MAX) / 1000)
    except KafkaError as error:
        return error.error_code, ErasureStatus(error_message=str(error))
    sources = {each.source for each in status.matches if erasure.sources}
    hidden = {each for each in sources if not context.allows(Operation.DELETE, ResourceType.TOPIC, each)}
    matches = tuple(each for each in status.matches if each.source not in hidden)
    return ErrorCode.NONE, replace(status, matches=matches, is_cluster=broker.cluster is not None)
