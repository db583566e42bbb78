"""OffsetCommit (key 8), versions 0 to 10.

Stores a group's offsets and their metadata, and responds when they are committed. Version 0 is stored in the same way,
not in ZooKeeper. The commit timestamps of version 1 are ignored.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION,
UNKNOWN_TOPIC_ID, OFFSET_METADATA_TOO_LARGE, UNKNOWN_MEMBER_ID, ILLEGAL_GENERATION, FENCED_INSTANCE_ID,
STALE_MEMBER_EPOCH, UNSUPPORTED_VERSION (a member of the consumer protocol needs version 9), REBALANCE_IN_PROGRESS,
NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Sequence

from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter, submit_to_group
from exactlog.broker.handling.delay_reports import accept_delay_report
from exactlog.broker.handling.limit_rejections import log_oversized_metadata
from exactlog.broker.handling.offset_lookup import RequestedOffsets
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.requests import CommitOutcome, CommitRequest
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Decision, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.offset_commit import (
    OffsetCommitRequest,
    OffsetCommitResponse,
    OffsetCommitResponsePartition,
    OffsetCommitResponseTopic,
)

GROUP_NOT_FOUND_SINCE = 9
TOPIC_IDS_SINCE = 10


def handle(request: OffsetCommitRequest, context: RequestContext) -> OffsetCommitResponse | Later:
    """Commit the offsets of all valid partitions together. Invalid partitions get their own errors."""
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return _respond(request, [[ErrorCode.GROUP_AUTHORIZATION_FAILED] * len(t.partitions) for t in request.topics])
    requested = RequestedOffsets(request.topics, context, by_id=context.api_version >= TOPIC_IDS_SINCE)

    def respond(outcome: CommitOutcome) -> OffsetCommitResponse:
        log_oversized_metadata("OffsetCommit", request.group_id, outcome.errors, context)
        return _respond(request, requested.merge(outcome.errors))

    if not requested.offsets:
        errors = requested.merge(())
        accept_delay_report(request, errors, context)
        return _respond(request, errors)
    commit = CommitRequest(
        group_id=request.group_id,
        generation_id=request.generation_id_or_member_epoch,
        member_id=request.member_id,
        group_instance_id=request.group_instance_id,
        retention_ms=request.retention_time_ms if request.retention_time_ms >= 0 else None,
        understands_missing_group=context.api_version >= GROUP_NOT_FOUND_SINCE,
        offsets=requested.offsets,
    )

    def decide(shard: GroupShard, waiter: Waiter, now_ms: int) -> Decision:
        return shard.commit_offsets(commit, waiter, now_ms=now_ms)

    waiter = RequestWaiter(context, respond, lambda error: respond(CommitOutcome((error,) * len(requested.offsets))))
    return submit_to_group(request.group_id, context, decide, waiter)


def _respond(request: OffsetCommitRequest, errors: Sequence[Sequence[ErrorCode]]) -> OffsetCommitResponse:
    return OffsetCommitResponse(
        topics=tuple(
            OffsetCommitResponseTopic(
                name=topic.name,
                topic_id=topic.topic_id,
                partitions=tuple(
                    OffsetCommitResponsePartition(partition_index=part.partition_index, error_code=error)
                    for part, error in zip(topic.partitions, of_topic, strict=True)
                ),
            )
            for topic, of_topic in zip(request.topics, errors, strict=True)
            if topic.partitions
        )
    )
