"""ConsumerGroupHeartbeat (key 68), versions 0 to 1 (KIP-848).

Joins, stays in or leaves a group of the consumer protocol, and returns the member's epoch and partitions. A regex
subscription covers only topics that the member may describe. See `core.group.consumer_heartbeat`.

Errors:
- GROUP_AUTHORIZATION_FAILED and TOPIC_AUTHORIZATION_FAILED.
- INVALID_REQUEST, INVALID_REGULAR_EXPRESSION, UNSUPPORTED_ASSIGNOR and GROUP_MAX_SIZE_REACHED.
- UNKNOWN_MEMBER_ID, FENCED_MEMBER_EPOCH, FENCED_INSTANCE_ID and UNRELEASED_INSTANCE_ID.
- GROUP_ID_NOT_FOUND: the group does not exist, or it is a classic group that cannot be upgraded.
- UNSUPPORTED_VERSION: `group.coordinator.rebalance.protocols` does not include `consumer`.
- NOT_COORDINATOR, COORDINATOR_NOT_AVAILABLE and COORDINATOR_LOAD_IN_PROGRESS.
"""

import asyncio
import uuid
from collections.abc import Iterable
from functools import partial
from typing import Final

from exactlog.broker.coordinator.assignable_topics import AssignableTopics
from exactlog.broker.coordinator.groups import Runner
from exactlog.broker.handling.coordinator_requests import Later, RequestWaiter
from exactlog.broker.rejection_log import log_rejection
from exactlog.broker.request_context import RequestContext
from exactlog.core.group.assignors import Partitions
from exactlog.core.group.reconciliation import JOIN_EPOCH
from exactlog.core.group.requests import Client, ConsumerHeartbeat, ConsumerHeartbeatOutcome
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.linear_pattern import InvalidPattern, LinearPattern
from exactlog.core.protocol.messages.consumer_group_heartbeat import (
    ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse,
    HeartbeatAssignment,
    HeartbeatTopicPartitions,
)

OWN_MEMBER_ID_SINCE: Final = 1
_MATCH_WAIT_S: Final = 0.5
"""How long a heartbeat waits for its regex to be matched. After that, a later heartbeat picks up the result."""
_LOGGED: Final = frozenset({ErrorCode.GROUP_MAX_SIZE_REACHED, ErrorCode.GROUP_ID_NOT_FOUND})


def handle(request: ConsumerGroupHeartbeatRequest, context: RequestContext) -> ConsumerGroupHeartbeatResponse | Later:
    if not context.broker.config.has_consumer_protocol:
        return _reject(ErrorCode.UNSUPPORTED_VERSION)
    if not context.allows(Operation.READ, ResourceType.GROUP, request.group_id):
        return _reject(ErrorCode.GROUP_AUTHORIZATION_FAILED)
    if _topics_of(context).hidden(request.subscribed_topic_names or ()):
        return _reject(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    if request.subscribed_topic_regex:
        pattern = LinearPattern.compile(request.subscribed_topic_regex)
        if isinstance(pattern, InvalidPattern):
            return _reject(ErrorCode.INVALID_REGULAR_EXPRESSION, f"The regex is not valid: {pattern.reason}.")
    heartbeat = _heartbeat_of(request, context)
    runner = context.broker.groups.find(request.group_id)
    if runner is None or _refresh_matches(runner, heartbeat, context) is not None:
        return _submit_when_ready(heartbeat, context)
    _submit(runner, heartbeat, context)
    return None


def _topics_of(context: RequestContext) -> AssignableTopics:
    broker = context.broker
    may_describe = None
    if not broker.allows_everything:
        may_describe = partial(context.would_allow, Operation.DESCRIBE, ResourceType.TOPIC)
    return AssignableTopics(broker.topics, broker.groups.regex_matches, may_describe)


def _refresh_matches(
    runner: Runner, heartbeat: ConsumerHeartbeat, context: RequestContext
) -> asyncio.Task[None] | None:
    regex = runner.machine.regex_of(heartbeat)
    return context.broker.groups.regex_matches.refresh(regex) if regex else None


async def _submit_when_ready(heartbeat: ConsumerHeartbeat, context: RequestContext) -> None:
    runner = await context.broker.groups.load(heartbeat.group_id)
    if isinstance(runner, ErrorCode):
        context.finish(lambda: context.respond(_reject(runner)))
        return
    if (matching := _refresh_matches(runner, heartbeat, context)) is not None:
        await asyncio.wait([matching], timeout=_MATCH_WAIT_S)
    _submit(runner, heartbeat, context)


def _submit(runner: Runner, heartbeat: ConsumerHeartbeat, context: RequestContext) -> None:
    def respond(outcome: ConsumerHeartbeatOutcome) -> ConsumerGroupHeartbeatResponse:
        if outcome.error_code in _LOGGED and heartbeat.member_epoch == JOIN_EPOCH:
            reason = f"group {heartbeat.group_id!r}: {outcome.error_message}"
            log_rejection("ConsumerGroupHeartbeat", outcome.error_code, reason)
        return ConsumerGroupHeartbeatResponse(
            error_code=outcome.error_code,
            error_message=outcome.error_message,
            member_id=outcome.member_id,
            member_epoch=outcome.member_epoch,
            heartbeat_interval_ms=outcome.heartbeat_interval_ms,
            assignment=None if outcome.assignment is None else _assignment(outcome.assignment),
        )

    waiter, topics = RequestWaiter(context, respond, _reject), _topics_of(context)
    runner.decide(
        lambda shard, now_ms: shard.consumer_heartbeat(heartbeat, topics, waiter, now_ms=now_ms), request_waiter=waiter
    )


def _heartbeat_of(request: ConsumerGroupHeartbeatRequest, context: RequestContext) -> ConsumerHeartbeat:
    member_id = request.member_id
    if not member_id and request.member_epoch == JOIN_EPOCH and context.api_version < OWN_MEMBER_ID_SINCE:
        member_id = str(uuid.uuid4())
    return ConsumerHeartbeat(
        group_id=request.group_id,
        member_id=member_id,
        member_epoch=request.member_epoch,
        client=Client(context.client_id or "", f"/{context.client_host}"),
        instance_id=request.instance_id,
        rack_id=request.rack_id,
        rebalance_timeout_ms=request.rebalance_timeout_ms,
        topic_names=request.subscribed_topic_names,
        regex=request.subscribed_topic_regex,
        assignor=request.server_assignor,
        owned=None if request.topic_partitions is None else _owned(request.topic_partitions),
    )


def _owned(topics: Iterable[HeartbeatTopicPartitions]) -> Partitions:
    owned: dict[uuid.UUID, list[int]] = {}
    for topic in topics:  # a topic may be listed more than once
        owned.setdefault(topic.topic_id, []).extend(topic.partitions)
    return {topic_id: frozenset(partitions) for topic_id, partitions in owned.items()}


def _assignment(assigned: Partitions) -> HeartbeatAssignment:
    return HeartbeatAssignment(
        topic_partitions=tuple(
            HeartbeatTopicPartitions(topic_id=topic_id, partitions=tuple(sorted(partitions)))
            for topic_id, partitions in assigned.items()
        )
    )


def _reject(error_code: ErrorCode, message: str | None = None) -> ConsumerGroupHeartbeatResponse:
    return ConsumerGroupHeartbeatResponse(error_code=error_code, error_message=message)
