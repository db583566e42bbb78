"""DeleteRecords (key 21), versions 0 to 2.

Permanently advances the log start offset. Offset -1 means the high watermark, and an offset at or below the log start
changes nothing. The response returns the new log start offset after its delta version is published. As in Kafka, the
last entry wins if a partition is listed twice.

A partition with exactlog's field `erasure_offset` keeps its log start, and has an event journal's erasure executed.
If it is listed several times, all those erasures start in one pass, and the result is that of the last.
The field `key_erasure` likewise erases the records of some keys, or searches for them.

Errors: UNKNOWN_TOPIC_OR_PARTITION, TOPIC_AUTHORIZATION_FAILED, INVALID_TOPIC_EXCEPTION (internal topic),
OFFSET_OUT_OF_RANGE (above the high watermark, or negative), POLICY_VIOLATION (the cleanup policy is only `compact`),
KAFKA_STORAGE_ERROR, LEADER_NOT_AVAILABLE.
"""

from collections import defaultdict
from collections.abc import Coroutine

from exactlog.broker.handling.erasure_requests import erasure_status, key_erasure_status, may_search_copies
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.partition_lookup import closed_partitions, find_partition, open_partitions
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.delete_records import (
    NO_ERASURE,
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
    ErasureStatus,
    KeyErasure,
)
from exactlog.storage.partition.partition_log import PartitionLog

INVALID_LOW_WATERMARK = -1


def handle(request: DeleteRecordsRequest, context: RequestContext) -> Coroutine[None, None, None] | None:
    deletion = _Deletion(request, context)
    closed = closed_partitions(context.broker.topics, deletion.offsets)
    if closed or deletion.erasures or deletion.key_erasures:
        return _handle_when_open(deletion, closed)
    deletion.execute()
    return None


async def _handle_when_open(deletion: _Deletion, closed: list[TopicPartition]) -> None:
    if closed:
        await open_partitions(deletion.context.broker.topics, closed)
    deletion.execute()
    await deletion.erase()


class _Deletion:
    """A request in progress. It responds when all partitions have a result."""

    __slots__ = ("_results", "_timeout_ms", "context", "erasures", "key_erasures", "offsets")

    def __init__(self, request: DeleteRecordsRequest, context: RequestContext) -> None:
        self.context = context
        self.offsets = {
            TopicPartition(topic.name, part.partition_index): part.offset
            for topic in request.topics
            for part in topic.partitions
        }
        self.erasures: defaultdict[TopicPartition, list[int]] = defaultdict(list)
        self.key_erasures: dict[TopicPartition, KeyErasure] = {}
        for topic in request.topics:
            for part in topic.partitions:
                if part.key_erasure is not None:
                    self.key_erasures[TopicPartition(topic.name, part.partition_index)] = part.key_erasure
                elif part.erasure_offset != NO_ERASURE:
                    self.erasures[TopicPartition(topic.name, part.partition_index)].append(part.erasure_offset)
        self._timeout_ms = request.timeout_ms
        self._results: dict[TopicPartition, DeleteRecordsPartitionResult] = {}

    def execute(self) -> None:
        """Advance each partition's log start offset, in request order."""
        if not self.offsets:
            self._respond()
        for topic_partition, offset in self.offsets.items():
            if topic_partition in self.erasures or topic_partition in self.key_erasures:
                continue
            found = self._find(topic_partition)
            if isinstance(found, ErrorCode):
                self._put(topic_partition, INVALID_LOW_WATERMARK, found)
            else:
                self._move(topic_partition, found, offset)

    async def erase(self) -> None:
        """Check, start or await each partition's erasure."""
        wanted = self.erasures | self.key_erasures
        for topic_partition, erasure in wanted.items():
            found = self._find(topic_partition)
            if isinstance(found, ErrorCode):
                self._put(topic_partition, INVALID_LOW_WATERMARK, found)
                continue
            timeout_ms = self._timeout_ms // len(wanted)
            if isinstance(erasure, KeyErasure):
                error_code, status = await key_erasure_status(self.context, found, erasure, timeout_ms=timeout_ms)
            else:
                error_code, status = await erasure_status(self.context.broker, found, erasure, timeout_ms=timeout_ms)
            self._put(topic_partition, found.log_start_offset, error_code, status)

    def _find(self, topic_partition: TopicPartition) -> PartitionLog | ErrorCode:
        topics, by_key = self.context.broker.topics, self.key_erasures.get(topic_partition)
        name = topic_partition.topic
        if not (
            may_search_copies(self.context, name, by_key)
            or self.context.allows(Operation.DELETE, ResourceType.TOPIC, name)
        ):
            return ErrorCode.TOPIC_AUTHORIZATION_FAILED
        found = find_partition(topics, topic_partition.topic, topic_partition.partition)
        topic = topics.by_name(topic_partition.topic)
        if topic is not None and isinstance(found, PartitionLog):
            if self.context.broker.is_internal(topic.name):
                return ErrorCode.INVALID_TOPIC_EXCEPTION
            policy = topic.config.cleanup_policy
            if "compact" in policy and "delete" not in policy and by_key is None:
                return ErrorCode.POLICY_VIOLATION
        return found

    def _move(self, topic_partition: TopicPartition, partition: PartitionLog, offset: int) -> None:
        outcome = partition.move_log_start(offset)
        self.context.broker.groups.losses.watch(partition)

        def when_published(error: ErrorCode) -> None:
            error_code = error if error is not ErrorCode.NONE else outcome
            low_watermark = partition.log_start_offset if error_code is ErrorCode.NONE else INVALID_LOW_WATERMARK
            self.context.finish(lambda: self._put(topic_partition, low_watermark, error_code))

        partition.when_published(when_published)

    def _put(
        self,
        topic_partition: TopicPartition,
        low_watermark: int,
        error_code: ErrorCode,
        erasure: ErasureStatus | None = None,
    ) -> None:
        """Store one partition's result, and respond if it was the last."""
        self._results[topic_partition] = DeleteRecordsPartitionResult(
            partition_index=topic_partition.partition,
            low_watermark=low_watermark,
            error_code=error_code,
            erasure=erasure,
        )
        if len(self._results) == len(self.offsets):
            self._respond()

    def _respond(self) -> None:
        by_topic: defaultdict[str, list[DeleteRecordsPartitionResult]] = defaultdict(list)
        for topic_partition in self.offsets:
            by_topic[topic_partition.topic].append(self._results[topic_partition])
        self.context.respond(
            DeleteRecordsResponse(
                topics=tuple(
                    DeleteRecordsTopicResult(name=name, partitions=tuple(results)) for name, results in by_topic.items()
                )
            )
        )
