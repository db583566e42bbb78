"""DeleteTopics (key 20), versions 0 to 6.

Deletes topics by name, or by id from version 6. Once the response is sent, the deletion survives a crash.

Errors: UNKNOWN_TOPIC_OR_PARTITION, UNKNOWN_TOPIC_ID, INVALID_REQUEST (both or neither of name and id; duplicate topic),
INVALID_TOPIC_EXCEPTION (internal topic), TOPIC_AUTHORIZATION_FAILED, TOPIC_DELETION_DISABLED, KAFKA_STORAGE_ERROR.
"""

from collections import Counter

from exactlog.broker.handling.topic_creation import check_is_not_internal
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.protocol.messages.delete_topics import (
    DeletableTopicResult,
    DeleteTopicsRequest,
    DeleteTopicsResponse,
    DeleteTopicState,
)

DISABLED_SINCE = 3
BY_ID_SINCE = 6


async def handle(request: DeleteTopicsRequest, context: RequestContext) -> DeleteTopicsResponse:
    requested = request.topics
    if context.api_version < BY_ID_SINCE:
        requested = tuple(DeleteTopicState(name=name) for name in request.topic_names)
    named = Counter(requested)
    results = []
    async for state in in_turns(named):
        try:
            if named[state] > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "The request lists this topic more than once.")
            if not context.broker.config.delete_topic_enable:
                code = (
                    ErrorCode.TOPIC_DELETION_DISABLED
                    if context.api_version >= DISABLED_SINCE
                    else ErrorCode.INVALID_REQUEST
                )
                raise KafkaError(code, "The broker has delete.topic.enable=false.")
            topic = _find(state, context)
            check_is_not_internal(context.broker, topic.name)
            await context.broker.topics.delete(topic)
            results.append(DeletableTopicResult(name=topic.name, topic_id=topic.topic_id))
        except KafkaError as error:
            name = state.name if state.name is not None else _visible_name(state, context)
            results.append(
                DeletableTopicResult(
                    name=name if context.api_version >= BY_ID_SINCE else name or "",
                    topic_id=state.topic_id,
                    error_code=error.error_code,
                    error_message=str(error),
                )
            )
    return DeleteTopicsResponse(responses=tuple(results))


def _find(state: DeleteTopicState, context: RequestContext) -> Topic:
    """Look up the topic to delete.

    Raises:
        KafkaError: the entry is invalid, the topic does not exist, or the client may not delete it.
    """
    topics = context.broker.topics
    if (state.name is None) == (state.topic_id == ZERO_UUID):
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Specify either the name or the id of the topic to delete.")
    if state.name is not None and not _may(Operation.DESCRIBE, state.name, context):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)  # do not reveal whether the topic exists
    if state.name is None:
        topic = topics.by_id(state.topic_id)
        missing = KafkaError(ErrorCode.UNKNOWN_TOPIC_ID, f"There is no topic with id {state.topic_id}.")
    else:
        topic = topics.by_name(state.name)
        missing = KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic '{state.name}'.")
    if topic is None:
        raise missing
    if not _may(Operation.DELETE, topic.name, context):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    return topic


def _may(operation: Operation, topic: str, context: RequestContext) -> bool:
    """Check a topic permission. DELETE on the cluster grants it for every topic."""
    return context.allows_on_cluster(Operation.DELETE) or context.allows(operation, ResourceType.TOPIC, topic)


def _visible_name(state: DeleteTopicState, context: RequestContext) -> str | None:
    """Return the name of a topic requested by id for an error response, if the client may describe it."""
    topic = context.broker.topics.by_id(state.topic_id)
    return topic.name if topic is not None and _may(Operation.DESCRIBE, topic.name, context) else None
