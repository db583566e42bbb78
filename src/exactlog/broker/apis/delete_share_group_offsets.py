"""DeleteShareGroupOffsets (key 92), version 0 (KIP-932).

Deletes the progress in some topics of a share group that has no members.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND, and those of an unavailable
coordinator.

Topic errors: TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION (also if the group has not read the topic).
"""

from exactlog.broker.handling.share_shard import ShareShard, find_permitted_topic, shard_for_admin
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.share.state import ShareDraft, ShareGroup
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.protocol.messages.delete_share_group_offsets import (
    DeleteShareGroupOffsetsRequest,
    DeleteShareGroupOffsetsResponse,
    ResponseTopic,
)


async def handle(request: DeleteShareGroupOffsetsRequest, context: RequestContext) -> DeleteShareGroupOffsetsResponse:
    def decide(draft: ShareDraft) -> DeleteShareGroupOffsetsResponse:
        group = shard.machine.find_empty(request.group_id)
        names = dict.fromkeys(each.topic_name for each in request.topics)
        return DeleteShareGroupOffsetsResponse(
            responses=tuple(_delete(shard, group, name, context, draft) for name in names)
        )

    try:
        shard = await shard_for_admin(Operation.DELETE, request.group_id, context)
        return await shard.commit(decide)
    except KafkaError as error:
        return DeleteShareGroupOffsetsResponse(error_code=error.error_code, error_message=str(error))


def _delete(
    shard: ShareShard, group: ShareGroup, name: str, context: RequestContext, draft: ShareDraft
) -> ResponseTopic:
    topic = find_permitted_topic(Operation.READ, name, context)
    if isinstance(topic, ErrorCode):
        return ResponseTopic(topic_name=name, error_code=topic, error_message=topic.name)
    if topic.topic_id not in group.windows:
        message = "The group has no offsets in this topic."
        return ResponseTopic(topic_name=name, error_code=ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, error_message=message)
    for share_partition in group.share_partitions([topic.topic_id]):
        shard.machine.delete_window(share_partition, draft)
    return ResponseTopic(topic_name=name, topic_id=topic.topic_id)
