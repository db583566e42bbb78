"""CreatePartitions (key 37), versions 0 to 3.

Adds partitions to topics, or only validates the request (`validate_only`). After a successful response, the new
partitions are durable and usable. If a crash interrupts the change, none of them is created.

Errors: INVALID_PARTITIONS, INVALID_REPLICA_ASSIGNMENT, UNKNOWN_TOPIC_OR_PARTITION, INVALID_REQUEST (duplicate topic),
INVALID_TOPIC_EXCEPTION (an internal topic, whose partition count determines where each group is stored),
POLICY_VIOLATION (too many partitions in one request, or `partitions.fixed`), KAFKA_STORAGE_ERROR,
TOPIC_AUTHORIZATION_FAILED.
"""

from exactlog.broker.handling.topic_creation import check_is_not_internal, check_replicas
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.rejection_log import log_rejection, logged_error
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.journal.errors import COPY_HINT
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.limits import PARTITIONS_CREATED_PER_REQUEST_MAX, PARTITIONS_PER_TOPIC_MAX
from exactlog.core.protocol.messages.create_partitions import (
    CreatePartitionsRequest,
    CreatePartitionsResponse,
    CreatePartitionsTopic,
    CreatePartitionsTopicResult,
)


async def handle(request: CreatePartitionsRequest, context: RequestContext) -> CreatePartitionsResponse:
    named: dict[str, list[CreatePartitionsTopic]] = {}
    for requested in request.topics:
        named.setdefault(requested.name, []).append(requested)
    additional = sum(max(_additional(requested, context), 0) for requested in request.topics)
    results = []
    async for name, entries in in_turns(named.items()):
        error_code, message = ErrorCode.NONE, None
        try:
            if len(entries) > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
            if additional > PARTITIONS_CREATED_PER_REQUEST_MAX:
                reason = f"one request can add {PARTITIONS_CREATED_PER_REQUEST_MAX} partitions, not {additional}"
                log_rejection("CreatePartitions", ErrorCode.POLICY_VIOLATION, reason)
                raise KafkaError(
                    ErrorCode.POLICY_VIOLATION, "Excessively large number of additional partitions per request."
                )
            await _grow(entries[0], context, validate_only=request.validate_only)
        except KafkaError as error:
            error_code, message = error.error_code, str(error)
        results.append(CreatePartitionsTopicResult(name=name, error_code=error_code, error_message=message))
    return CreatePartitionsResponse(results=tuple(results))


def _additional(requested: CreatePartitionsTopic, context: RequestContext) -> int:
    topic = context.broker.topics.by_name(requested.name)
    return 0 if topic is None else requested.count - topic.partition_count


async def _grow(requested: CreatePartitionsTopic, context: RequestContext, *, validate_only: bool) -> None:
    if not context.allows(Operation.ALTER, ResourceType.TOPIC, requested.name):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    topic = context.broker.topics.by_name(requested.name)
    if topic is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic '{requested.name}'.")
    check_is_not_internal(context.broker, requested.name)
    _check_count(requested, topic)
    if topic.config.partitions_fixed:
        raise KafkaError(
            ErrorCode.POLICY_VIOLATION,
            f"Topic {topic.name} has partitions.fixed=true, because its keys must stay in their partitions. To "
            f"re-partition an event journal, {COPY_HINT}. For any other topic, remove the setting.",
        )
    if requested.assignments is not None:
        additional = requested.count - topic.partition_count
        if len(requested.assignments) != additional:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Attempted to add {additional} additional partition(s), but only {len(requested.assignments)} "
                "assignment(s) were specified.",
            )
        for assignment in requested.assignments:
            check_replicas(assignment.broker_ids, node_ids=context.broker.view().replicas)
    if not validate_only:
        await context.broker.topics.grow(topic, requested.count)


def _check_count(requested: CreatePartitionsTopic, topic: Topic) -> None:
    if requested.count == topic.partition_count:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, f"Topic already has {topic.partition_count} partition(s).")
    if requested.count < topic.partition_count:
        raise KafkaError(
            ErrorCode.INVALID_PARTITIONS,
            f"The topic {topic.name} currently has {topic.partition_count} partition(s); {requested.count} would not "
            "be an increase.",
        )
    if requested.count > PARTITIONS_PER_TOPIC_MAX:
        raise logged_error(
            "CreatePartitions",
            ErrorCode.INVALID_PARTITIONS,
            f"A topic can have at most {PARTITIONS_PER_TOPIC_MAX} partitions.",
        )
