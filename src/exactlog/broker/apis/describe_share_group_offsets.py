"""DescribeShareGroupOffsets (key 90), versions 0 to 1 (KIP-932).

Returns the start offset and the lag of share groups, in the given partitions or in all of their topics. The lag counts
the offsets that are not finished (KIP-1226). Both are -1 before the group's first fetch, unless the request has
exactlog's field `wants_details`.

Errors: GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED, and those of an unavailable coordinator.
"""

from exactlog.broker.handling.share_shard import ShareShard, find_permitted_topic, require_on_group
from exactlog.broker.handling.share_starts import first_window
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.broker.shares.dead_letter_topics import configuration_problem
from exactlog.broker.topics.partition_lookup import closed_partitions, open_partitions
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.group.share.runs import SharePartition
from exactlog.core.group.share.window import ShareWindow
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsResponse,
    PartitionDetails,
    RequestGroup,
    RequestTopic,
    ResponseGroup,
    ResponsePartition,
    ResponseTopic,
)


async def handle(
    request: DescribeShareGroupOffsetsRequest, context: RequestContext
) -> DescribeShareGroupOffsetsResponse:
    if request.wants_details:  # The start of a partition that the group has not read may need a lookup by time.
        context.cancel_when_abandoned()
    return DescribeShareGroupOffsetsResponse(
        groups=tuple(
            [
                await _group(each, context, wants_details=request.wants_details)
                async for each in in_turns(request.groups)
            ]
        )
    )


async def _group(requested: RequestGroup, context: RequestContext, *, wants_details: bool) -> ResponseGroup:
    group_id = requested.group_id
    try:
        require_on_group(Operation.DESCRIBE, group_id, context)
        shard = await ShareShard.load(group_id, context.broker)
        wanted = _topics_of(shard, context) if requested.topics is None else requested.topics
        topics = [await _topic(each, shard, context, wants_details=wants_details) async for each in in_turns(wanted)]
        await shard.committed()
    except KafkaError as error:
        return ResponseGroup(group_id=group_id, error_code=error.error_code, error_message=str(error))
    return ResponseGroup(group_id=group_id, topics=tuple(topics))


def _topics_of(shard: ShareShard, context: RequestContext) -> list[RequestTopic]:
    group = shard.machine.groups.get(shard.group_id)
    if group is None:
        return []
    assigned = (each.topic_id for member in group.members.values() for each in member.assignment)
    return [
        RequestTopic(topic_name=topic.name, partitions=tuple(range(topic.partition_count)))
        for topic in map(context.broker.topics.by_id, dict.fromkeys([*group.windows, *assigned]))
        if topic is not None and context.would_allow(Operation.DESCRIBE, ResourceType.TOPIC, topic.name)
    ]


async def _topic(
    requested: RequestTopic, shard: ShareShard, context: RequestContext, *, wants_details: bool
) -> ResponseTopic:
    name = requested.topic_name
    indexes = dict.fromkeys(requested.partitions)
    topic = find_permitted_topic(Operation.DESCRIBE, name, context)
    if isinstance(topic, ErrorCode):
        error = ErrorCode.NONE if topic is ErrorCode.UNKNOWN_TOPIC_OR_PARTITION else topic
        failed = (ResponsePartition(partition_index=index, start_offset=-1, error_code=error) for index in indexes)
        return ResponseTopic(topic_name=name, partitions=tuple(failed))
    if closed := closed_partitions(context.broker.topics, [TopicPartition(name, index) for index in indexes]):
        await open_partitions(context.broker.topics, closed)
    partitions = tuple(
        [await _partition(topic, index, shard, context, wants_details=wants_details) for index in indexes]
    )
    return ResponseTopic(topic_name=name, topic_id=topic.topic_id, partitions=partitions)


async def _partition(
    topic: Topic, index: int, shard: ShareShard, context: RequestContext, *, wants_details: bool
) -> ResponsePartition:
    key = SharePartition(shard.group_id, topic.topic_id, index)
    window = shard.machine.window(key)
    log = shard.broker.topics.open_partition(topic.name, index)
    if window is None and wants_details and log is not None:
        window = ShareWindow(await first_window(shard, topic, log))
    if window is None:
        return ResponsePartition(partition_index=index, start_offset=-1)
    details = None
    if wants_details:
        rejected, exhausted, expired = window.totals.values()
        just_expired = [] if log is None else window.unfinished_below(log.log_start_offset)
        details = PartitionDetails(
            is_started=window is shard.machine.window(key),
            rejected=rejected,
            exhausted=exhausted,
            expired=expired + sum(map(len, just_expired)),
            waiting=sum(len(each.offsets) for each in window.failed()),
            problem=_problem(key, topic, shard, context),
        )
    return ResponsePartition(
        partition_index=index,
        start_offset=window.start_offset,
        leader_epoch=shard.broker.leader_epoch,
        lag=-1 if log is None else window.lag(log.log_start_offset, log.high_watermark),
        details=details,
    )


def _problem(key: SharePartition, topic: Topic, shard: ShareShard, context: RequestContext) -> str:
    """Return why dead letters cannot be written. A wrong setting is reported before the first record fails."""
    problem = configuration_problem(shard, topic.name) or shard.broker.groups.share_sessions.failures.blocked.get(key)
    if problem and not context.would_allow(Operation.DESCRIBE_CONFIGS, ResourceType.GROUP, shard.group_id):
        return "the reason is shown only to users who may describe the group's settings"
    return problem or ""
