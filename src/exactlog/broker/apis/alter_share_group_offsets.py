"""AlterShareGroupOffsets (key 91), version 0 (KIP-932).

Sets the start offsets of a share group that has no members, and forgets its acknowledgements and delivery counts in
those partitions. It creates the group if necessary. After the offset -1, `share.auto.offset.reset` applies again.

Errors: INVALID_GROUP_ID, GROUP_AUTHORIZATION_FAILED, NON_EMPTY_GROUP, GROUP_ID_NOT_FOUND (a consumer group has the id),
and those of an unavailable coordinator.

Partition errors: TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_OR_PARTITION, INVALID_REQUEST (an offset below -1).
"""

from functools import partial
from typing import Final

from exactlog.broker.handling.share_shard import find_permitted_topic, shard_for_admin
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.group.share.machine import ShareMachine
from exactlog.core.group.share.membership import write_group
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.share_group_format import StoredWindow
from exactlog.core.group.share.state import ShareDraft
from exactlog.core.model.authorization import Operation
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.alter_share_group_offsets import (
    AlterShareGroupOffsetsRequest,
    AlterShareGroupOffsetsResponse,
    RequestPartition,
    ResponsePartition,
    ResponseTopic,
)

_NO_OFFSET: Final = -1


async def handle(request: AlterShareGroupOffsetsRequest, context: RequestContext) -> AlterShareGroupOffsetsResponse:
    try:
        shard = await shard_for_admin(Operation.READ, request.group_id, context)
        return await shard.commit(partial(_alter, request, context, shard.machine))
    except KafkaError as error:
        return AlterShareGroupOffsetsResponse(error_code=error.error_code, error_message=str(error))


def _alter(
    request: AlterShareGroupOffsetsRequest, context: RequestContext, machine: ShareMachine, draft: ShareDraft
) -> AlterShareGroupOffsetsResponse:
    group = machine.find_empty(request.group_id, may_create=True)
    write_group(group.group_id, group.epoch, draft)
    starts: dict[SharePartition, StoredWindow] = {}

    def move(topic: Topic | ErrorCode, requested: RequestPartition) -> ErrorCode:
        if isinstance(topic, ErrorCode):
            return topic
        if not 0 <= requested.partition_index < topic.partition_count:
            return ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
        if requested.start_offset < _NO_OFFSET:
            return ErrorCode.INVALID_REQUEST
        key = SharePartition(group.group_id, topic.topic_id, requested.partition_index)
        if requested.start_offset == _NO_OFFSET:
            machine.delete_window(key, draft)
        else:
            first_count = machine.first_partition_count(key, topic.partition_count)
            starts[key] = StoredWindow(start_offset=requested.start_offset, first_partition_count=first_count)
        return ErrorCode.NONE

    responses = []
    for requested in request.topics:
        topic = find_permitted_topic(Operation.READ, requested.topic_name, context)
        partitions = tuple(_result(each.partition_index, move(topic, each)) for each in requested.partitions)
        topic_id = ZERO_UUID if isinstance(topic, ErrorCode) else topic.topic_id
        responses.append(ResponseTopic(topic_name=requested.topic_name, topic_id=topic_id, partitions=partitions))
    machine.start_windows(starts, draft)
    return AlterShareGroupOffsetsResponse(responses=tuple(responses))


def _result(index: int, error: ErrorCode) -> ResponsePartition:
    return ResponsePartition(partition_index=index, error_code=error, error_message=error.name if error else None)
