"""CreateTopics (key 19), versions 0 to 7.

Creates all valid topics together, or only validates them (`validate_only`). After a successful response, a topic is
durable and usable. From version 5, the response includes the topic's configuration if the client may describe it.

Errors: TOPIC_ALREADY_EXISTS, INVALID_TOPIC_EXCEPTION, INVALID_PARTITIONS, INVALID_REPLICATION_FACTOR,
INVALID_REPLICA_ASSIGNMENT, INVALID_CONFIG, INVALID_REQUEST (duplicate topic), POLICY_VIOLATION (too many partitions in
one request), KAFKA_STORAGE_ERROR, TOPIC_AUTHORIZATION_FAILED. Checks run in Kafka's order (name, configuration,
replicas, partitions), and the first error is returned.
"""

from collections.abc import Sequence

from exactlog.broker.handling.topic_creation import (
    check_is_not_internal,
    check_new_name,
    check_replicas,
    config_of_new_topic,
)
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.rejection_log import logged_error
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.broker_configs import describe_broker_config
from exactlog.core.config.definition import ConfigEntry
from exactlog.core.config.topic_configs import TopicConfig, describe_topic_config
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.ids import ZERO_UUID
from exactlog.core.model.limits import PARTITIONS_CREATED_PER_REQUEST_MAX, PARTITIONS_PER_TOPIC_MAX
from exactlog.core.protocol.messages.create_topics import (
    CreatableTopic,
    CreatableTopicConfigs,
    CreatableTopicResult,
    CreateTopicsRequest,
    CreateTopicsResponse,
)

_DEFAULT = -1


async def handle(request: CreateTopicsRequest, context: RequestContext) -> CreateTopicsResponse:
    named: dict[str, list[CreatableTopic]] = {}
    for topic in request.topics:
        named.setdefault(topic.name, []).append(topic)
    partitions = sum(max(topic.num_partitions, len(topic.assignments), 1) for topic in request.topics)
    valid: dict[str, Topic] = {}
    errors: dict[str, KafkaError] = {}
    async for name, topics in in_turns(named.items()):
        try:
            if partitions > PARTITIONS_CREATED_PER_REQUEST_MAX:
                raise logged_error(
                    "CreateTopics",
                    ErrorCode.POLICY_VIOLATION,
                    f"Excessively large number of partitions per request: {partitions} were requested, and the limit "
                    f"is {PARTITIONS_CREATED_PER_REQUEST_MAX}.",
                )
            if len(topics) > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Duplicate topic name.")
            valid[name] = _validate(topics[0], context, validate_only=request.validate_only)
        except KafkaError as error:
            errors[name] = error
    if request.validate_only:
        errors |= await context.broker.topics.check_directories(list(valid.values()))
    else:
        errors |= await context.broker.topics.create_all(list(valid.values()))
    defaults = describe_broker_config(context.broker.running.layers)
    results = [
        _rejected(name, errors[name]) if name in errors else _created(valid[name], defaults, context)
        async for name in in_turns(named)
    ]
    return CreateTopicsResponse(topics=tuple(results))


def _validate(topic: CreatableTopic, context: RequestContext, *, validate_only: bool) -> Topic:
    broker = context.broker
    if not _may_create(topic.name, context):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    check_new_name(broker, topic.name)
    check_is_not_internal(broker, topic.name)
    config = config_of_new_topic(broker, _overrides(topic))
    count = _partition_count(topic, context)
    return Topic(topic.name, ZERO_UUID if validate_only else broker.new_topic_id(), count, config.overrides, config)


def _rejected(name: str, error: KafkaError) -> CreatableTopicResult:
    return CreatableTopicResult(name=name, error_code=error.error_code, error_message=str(error))


def _created(topic: Topic, defaults: Sequence[ConfigEntry], context: RequestContext) -> CreatableTopicResult:
    if not context.would_allow(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, topic.name):
        return CreatableTopicResult(
            name=topic.name,
            topic_id=topic.topic_id,
            error_message=None,
            topic_config_error_code=ErrorCode.TOPIC_AUTHORIZATION_FAILED,
        )
    return CreatableTopicResult(
        name=topic.name,
        topic_id=topic.topic_id,
        error_message=None,
        num_partitions=topic.partition_count,
        replication_factor=len(context.broker.view().replicas),
        configs=_describe(topic.config, defaults),
    )


def _may_create(name: str, context: RequestContext) -> bool:
    return context.allows_on_cluster(Operation.CREATE) or context.allows(Operation.CREATE, ResourceType.TOPIC, name)


def _partition_count(topic: CreatableTopic, context: RequestContext) -> int:
    """Return the requested number of partitions.

    Raises:
        KafkaError: the count is invalid, or the brokers cannot satisfy the replication factor or assignment.
    """
    count = _assigned_count(topic, context) if topic.assignments else _requested_count(topic, context)
    if count < 1:
        raise KafkaError(ErrorCode.INVALID_PARTITIONS, "Number of partitions was set to an invalid non-positive value.")
    if count > PARTITIONS_PER_TOPIC_MAX:
        raise logged_error(
            "CreateTopics",
            ErrorCode.INVALID_PARTITIONS,
            f"Number of partitions was set to {count}; it can be 1 to {PARTITIONS_PER_TOPIC_MAX}.",
        )
    return count


def _assigned_count(topic: CreatableTopic, context: RequestContext) -> int:
    for name, number in (("replication factor", topic.replication_factor), ("numPartitions", topic.num_partitions)):
        if number != _DEFAULT:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"A manual partition assignment was specified, but {name} was not set to -1."
            )
    assigned: set[int] = set()
    for assignment in topic.assignments:
        if assignment.partition_index in assigned:
            raise KafkaError(
                ErrorCode.INVALID_REPLICA_ASSIGNMENT,
                f"Found multiple manual partition assignments for partition {assignment.partition_index}",
            )
        check_replicas(assignment.broker_ids, node_ids=context.broker.view().replicas)
        assigned.add(assignment.partition_index)
    if assigned != set(range(len(assigned))):
        raise KafkaError(
            ErrorCode.INVALID_REPLICA_ASSIGNMENT, "partitions should be a consecutive 0-based integer sequence"
        )
    return len(assigned)


def _requested_count(topic: CreatableTopic, context: RequestContext) -> int:
    if topic.replication_factor < 1 and topic.replication_factor != _DEFAULT:
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            "Replication factor must be larger than 0, or -1 to use the default value.",
        )
    broker_count = len(context.broker.view().replicas)
    if topic.replication_factor > broker_count and context.broker.config.replication_factor_check_enable:
        reason = "this broker is the only one" if broker_count == 1 else f"the cluster has {broker_count} members"
        raise KafkaError(
            ErrorCode.INVALID_REPLICATION_FACTOR,
            f"Unable to replicate the partition {topic.replication_factor} time(s): {reason}.",
        )
    return context.broker.config.num_partitions if topic.num_partitions == _DEFAULT else topic.num_partitions


def _overrides(topic: CreatableTopic) -> dict[str, str]:
    overrides: dict[str, str] = {}
    for config in topic.configs:
        if config.value is None:
            raise KafkaError(ErrorCode.INVALID_CONFIG, f"Null value not supported for topic configs: {config.name}")
        overrides[config.name] = config.value
    return overrides


def _describe(config: TopicConfig, defaults: Sequence[ConfigEntry]) -> tuple[CreatableTopicConfigs, ...]:
    return tuple(
        CreatableTopicConfigs(
            name=entry.name,
            value=entry.value,
            read_only=entry.is_read_only,
            config_source=entry.source,
            is_sensitive=entry.is_sensitive,
        )
        for entry in describe_topic_config(config, broker=defaults)
    )
