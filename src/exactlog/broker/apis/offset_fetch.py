"""OffsetFetch (key 9), versions 0 to 10.

Returns a group's committed offsets, including all commits received before this request, or -1 if there is none. A null
topic list selects all topics. A group's error is reported per partition up to version 1, at the top level from version
2, and per group from version 8.

Errors: GROUP_AUTHORIZATION_FAILED, TOPIC_AUTHORIZATION_FAILED, UNKNOWN_TOPIC_ID, UNSTABLE_OFFSET_COMMIT
(`require_stable` is set and an open transaction has an offset for the partition, KIP-447), UNKNOWN_MEMBER_ID and
STALE_MEMBER_EPOCH (KIP-848), NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE, COORDINATOR_LOAD_IN_PROGRESS.
"""

from collections.abc import Coroutine, Mapping, Sequence
from collections.abc import Set as AbstractSet
from functools import partial

from msgspec import Struct

from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.handling.coordinator_requests import FutureWaiter, Later, RequestWaiter, read_when_committed
from exactlog.broker.handling.delay_reports import delay_report
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.codec.message_schema import Message
from exactlog.core.group.requests import CommittedOffset, ErrorOutcome
from exactlog.core.group.shard import GroupShard
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.decisions import Outcome, Waiter
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import ZERO_UUID, Offset, TopicPartition
from exactlog.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchRequestTopics,
    OffsetFetchResponse,
    OffsetFetchResponseGroup,
    OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions,
    OffsetFetchResponseTopic,
    OffsetFetchResponseTopics,
)

SEVERAL_GROUPS_SINCE = 8
TOPIC_IDS_SINCE = 10
TOP_LEVEL_ERROR_SINCE = 2

_NOTHING = CommittedOffset(Offset(-1), -1, "", -1)
_UNSTABLE = CommittedOffset(Offset(-1000), -1, "", -1)
"""The offset next to UNSTABLE_OFFSET_COMMIT, where Kafka has -1.

If a rebalance overtakes its request, librdkafka starts from that offset despite the error. With -1 it applies
`auto.offset.reset`, which repeats or skips records. With -1000, its constant for "the stored offset", it asks again.
"""


class _Found(Struct, frozen=True):
    """A group's offsets, and the partitions to report as unstable instead."""

    offsets: Mapping[TopicPartition, CommittedOffset]
    unstable: AbstractSet[TopicPartition] = frozenset()

    def lookup(self, key: TopicPartition) -> tuple[CommittedOffset, ErrorCode]:
        """Return the offset and error code for a partition."""
        if key in self.unstable:
            return _UNSTABLE, ErrorCode.UNSTABLE_OFFSET_COMMIT
        return self.offsets.get(key, _NOTHING), ErrorCode.NONE


def handle(request: OffsetFetchRequest, context: RequestContext) -> Later | Coroutine[None, None, Message]:
    groups, only_stable = _groups_of(request, context), request.require_stable
    if len(groups) != 1:
        return _handle_in_turns(groups, context, only_stable=only_stable)
    (group,) = groups

    def respond(outcome: Outcome | ErrorCode) -> Message:
        described = _describe(group, outcome, context)
        if context.api_version >= SEVERAL_GROUPS_SINCE:
            return OffsetFetchResponse(groups=(described,))
        return _for_one_group(described, context)

    waiter = RequestWaiter(context, respond, respond)
    if _read(context.broker.groups.find(group.group_id), group, waiter, context, only_stable=only_stable):
        return None
    return _read_when_loaded(group, waiter, context, only_stable=only_stable)


async def _handle_in_turns(
    groups: Sequence[OffsetFetchRequestGroup], context: RequestContext, *, only_stable: bool
) -> Message:
    """Serve other connections after each group, because each may have thousands of partitions."""
    waiters = []
    async for group in in_turns(groups):
        waiters.append(waiter := FutureWaiter())
        if not _read(context.broker.groups.find(group.group_id), group, waiter, context, only_stable=only_stable):
            await _read_when_loaded(group, waiter, context, only_stable=only_stable)
    described = [
        _describe(group, await waiter.outcome, context)
        async for group, waiter in in_turns(zip(groups, waiters, strict=True), 1)
    ]
    return OffsetFetchResponse(groups=tuple(described))


def _groups_of(request: OffsetFetchRequest, context: RequestContext) -> Sequence[OffsetFetchRequestGroup]:
    if context.api_version >= SEVERAL_GROUPS_SINCE:
        return request.groups
    topics = None
    if request.topics is not None:
        topics = tuple(
            OffsetFetchRequestTopics(name=topic.name, partition_indexes=topic.partition_indexes)
            for topic in request.topics
        )
    return [OffsetFetchRequestGroup(group_id=request.group_id, topics=topics)]


def _read(
    runner: Runner | ErrorCode | None,
    group: OffsetFetchRequestGroup,
    waiter: Waiter,
    context: RequestContext,
    *,
    only_stable: bool,
) -> bool:
    """Read one group's offsets. Return False if its shard must be loaded first."""
    if not context.allows(Operation.DESCRIBE, ResourceType.GROUP, group.group_id):
        waiter.fail(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    elif runner is None:
        return False
    elif isinstance(runner, ErrorCode):
        waiter.fail(runner)
    else:
        group_id = group.group_id

        def read(shard: GroupShard) -> _Found | ErrorOutcome:
            error = shard.check_fetcher(group_id, group.member_id, group.member_epoch)
            if error is not ErrorCode.NONE:
                return ErrorOutcome(error)
            unstable = shard.unstable_partitions(group_id) if only_stable else frozenset()
            return _Found(shard.offsets(group_id), unstable)

        read_when_committed(runner, read, waiter)
    return True


async def _read_when_loaded(
    group: OffsetFetchRequestGroup, waiter: Waiter, context: RequestContext, *, only_stable: bool
) -> None:
    _read(await context.broker.groups.load(group.group_id), group, waiter, context, only_stable=only_stable)


def _describe(
    group: OffsetFetchRequestGroup, outcome: Outcome | ErrorCode, context: RequestContext
) -> OffsetFetchResponseGroup:
    """Build one group's result in the format of the newest version."""
    if isinstance(outcome, ErrorOutcome):
        return OffsetFetchResponseGroup(group_id=group.group_id, error_code=outcome.error_code)
    if not isinstance(outcome, _Found):
        assert isinstance(outcome, ErrorCode)
        return OffsetFetchResponseGroup(
            group_id=group.group_id, topics=_failed_topics(group, outcome), error_code=outcome
        )
    if group.topics is None:
        topics = _all_topics(outcome, context)
    else:
        topics = tuple(_topic(topic, outcome, context) for topic in group.topics)
    delays = None
    if group.wants_delays:
        may_describe = partial(context.would_allow, Operation.DESCRIBE, ResourceType.TOPIC)
        delays = delay_report(context.broker, group.group_id, may_describe)
    return OffsetFetchResponseGroup(group_id=group.group_id, topics=topics, delays=delays)


def _failed_topics(group: OffsetFetchRequestGroup, error_code: ErrorCode) -> tuple[OffsetFetchResponseTopics, ...]:
    return tuple(
        OffsetFetchResponseTopics(
            name=topic.name,
            topic_id=topic.topic_id,
            partitions=tuple(_partition(index, _NOTHING, error_code) for index in topic.partition_indexes),
        )
        for topic in group.topics or ()
    )


def _all_topics(found_offsets: _Found, context: RequestContext) -> tuple[OffsetFetchResponseTopics, ...]:
    by_topic: dict[str, list[OffsetFetchResponsePartitions]] = {}
    for key, offset in found_offsets.offsets.items():
        may_see = context.would_allow(Operation.DESCRIBE, ResourceType.TOPIC, key.topic)
        if may_see and not _belongs_to_other_topic_id(key, offset, context):
            by_topic.setdefault(key.topic, []).append(_partition(key.partition, *found_offsets.lookup(key)))
    topics = []
    for name, partitions in by_topic.items():
        found = context.broker.topics.by_name(name)
        if context.api_version < TOPIC_IDS_SINCE:
            topics.append(OffsetFetchResponseTopics(name=name, partitions=tuple(partitions)))
        elif found is not None:  # a topic that is being deleted has no id
            topics.append(OffsetFetchResponseTopics(topic_id=found.topic_id, partitions=tuple(partitions)))
    return tuple(topics)


def _topic(
    topic: OffsetFetchRequestTopics, found_offsets: _Found, context: RequestContext
) -> OffsetFetchResponseTopics:
    name, error_code = topic.name, ErrorCode.NONE
    if context.api_version >= TOPIC_IDS_SINCE:
        found = context.broker.topics.by_id(topic.topic_id)
        if found is None:
            error_code = ErrorCode.UNKNOWN_TOPIC_ID
        else:
            name = found.name
    if error_code is ErrorCode.NONE and not context.allows(Operation.DESCRIBE, ResourceType.TOPIC, name):
        error_code = ErrorCode.TOPIC_AUTHORIZATION_FAILED
    return OffsetFetchResponseTopics(
        name=topic.name,
        topic_id=topic.topic_id,
        partitions=tuple(
            _partition(index, *_find(found_offsets, TopicPartition(name, index), error_code, context))
            for index in topic.partition_indexes
        ),
    )


def _find(
    found_offsets: _Found, key: TopicPartition, error_code: ErrorCode, context: RequestContext
) -> tuple[CommittedOffset, ErrorCode]:
    """Return a partition's offset and error code, ignoring an offset from a deleted topic with the same name."""
    if error_code is not ErrorCode.NONE:
        return _NOTHING, error_code
    offset, error_code = found_offsets.lookup(key)
    return (_NOTHING if _belongs_to_other_topic_id(key, offset, context) else offset), error_code


def _belongs_to_other_topic_id(key: TopicPartition, offset: CommittedOffset, context: RequestContext) -> bool:
    """Return whether the offset belongs to a topic that was since deleted and recreated."""
    topic = context.broker.topics.by_name(key.topic)
    return topic is not None and offset.topic_id not in (ZERO_UUID, topic.topic_id)


def _partition(index: int, offset: CommittedOffset, error_code: ErrorCode) -> OffsetFetchResponsePartitions:
    return OffsetFetchResponsePartitions(
        partition_index=index,
        committed_offset=offset.offset,
        committed_leader_epoch=offset.leader_epoch,
        metadata=offset.metadata,
        error_code=error_code,
    )


def _for_one_group(group: OffsetFetchResponseGroup, context: RequestContext) -> OffsetFetchResponse:
    """Convert a result to the single-group response of versions 0 to 7."""
    has_top_level_error = context.api_version >= TOP_LEVEL_ERROR_SINCE
    topics = () if has_top_level_error and group.error_code != ErrorCode.NONE else group.topics
    return OffsetFetchResponse(
        topics=tuple(
            OffsetFetchResponseTopic(
                name=topic.name,
                partitions=tuple(
                    OffsetFetchResponsePartition(
                        partition_index=part.partition_index,
                        committed_offset=part.committed_offset,
                        committed_leader_epoch=part.committed_leader_epoch,
                        metadata=part.metadata,
                        error_code=part.error_code,
                    )
                    for part in topic.partitions
                ),
            )
            for topic in topics
        ),
        error_code=group.error_code,
    )
