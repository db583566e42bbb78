"""ShareAcknowledge (key 79), versions 1 to 2 (KIP-932).

Accepts, releases or rejects records, or renews their locks. The acknowledgements of a partition apply together or not
at all, and the response is sent when they are committed.

Errors: GROUP_AUTHORIZATION_FAILED, INVALID_REQUEST, SHARE_SESSION_NOT_FOUND, INVALID_SHARE_SESSION_EPOCH.

Partition errors: INVALID_RECORD_STATE (the member does not hold a lock), INVALID_REQUEST, TOPIC_AUTHORIZATION_FAILED,
UNKNOWN_TOPIC_ID, UNKNOWN_TOPIC_OR_PARTITION, NOT_LEADER_OR_FOLLOWER (the outcome is unknown).
"""

from exactlog.broker.handling.share_requests import (
    ACKNOWLEDGE_MESSAGES,
    PartitionId,
    SessionRequest,
    by_topic_id,
    leader_after,
)
from exactlog.broker.request_context import RequestContext
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.share_acknowledge import (
    PartitionData,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
)


async def handle(request: ShareAcknowledgeRequest, context: RequestContext) -> ShareAcknowledgeResponse:
    try:
        member = await SessionRequest.begin(request, context)
    except KafkaError as error:
        return ShareAcknowledgeResponse(error_code=error.error_code, error_message=str(error))
    await member.commit()

    def describe(partition_id: PartitionId) -> PartitionData:
        error = member.acknowledged[partition_id]
        return PartitionData(
            partition_index=partition_id[1],
            error_code=error,
            error_message=ACKNOWLEDGE_MESSAGES.get(error),
            current_leader=leader_after(error),
        )

    return ShareAcknowledgeResponse(
        acquisition_lock_timeout_ms=member.config.share_record_lock_duration_ms,
        responses=tuple(
            ShareAcknowledgeTopicResponse(topic_id=topic_id, partitions=tuple(partitions))
            for topic_id, partitions in by_topic_id(member.acknowledged, describe).items()
        ),
    )
