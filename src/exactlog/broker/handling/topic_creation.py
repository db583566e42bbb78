"""Topic creation and its checks, shared by the admin APIs and automatic creation."""

from collections.abc import Iterable, Mapping, Sequence

from exactlog.broker.handling.setting_formats import check_cluster_format
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.services import BrokerServices
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.definition import InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, find_topic_config_key, validate_topic_config
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.topic_name import (
    CLUSTER_METADATA,
    CONSUMER_OFFSETS,
    SCHEMAS_TOPIC,
    is_internal,
    reason_name_is_invalid,
)


def check_is_not_internal(broker: BrokerServices, name: str) -> None:
    """Reject a client's attempt to create, grow or delete an internal topic.

    Raises:
        KafkaError: INVALID_TOPIC_EXCEPTION, or INVALID_REQUEST for `__cluster_metadata`, as in Kafka.
    """
    if name == CLUSTER_METADATA:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Creation of internal topic {name} is prohibited.")
    if broker.is_internal(name):
        raise KafkaError(
            ErrorCode.INVALID_TOPIC_EXCEPTION,
            f"Topic '{name}' is internal: only the broker creates it, and it cannot grow or be deleted.",
        )


def check_replicas(broker_ids: Sequence[int], *, node_ids: Sequence[int]) -> None:
    """Check that a replica assignment lists only registered brokers, each once. It is otherwise ignored.

    Raises:
        KafkaError: INVALID_REPLICA_ASSIGNMENT.
    """
    reason = None
    unknown_ids = [broker_id for broker_id in broker_ids if broker_id not in node_ids]
    if not broker_ids:
        reason = "includes an empty replica list."
    elif unknown_ids:
        reason = f"includes broker {unknown_ids[0]}, but no such broker is registered."
    elif len(set(broker_ids)) < len(broker_ids):
        reason = f"includes the broker {max(node_ids, key=broker_ids.count)} more than once."
    if reason is not None:
        raise KafkaError(ErrorCode.INVALID_REPLICA_ASSIGNMENT, f"The manual partition assignment {reason}")


def check_new_name(broker: BrokerServices, name: str) -> None:
    """Check that a topic name is valid and unused.

    Raises:
        KafkaError: INVALID_TOPIC_EXCEPTION or TOPIC_ALREADY_EXISTS.
    """
    fault = reason_name_is_invalid(name)
    if fault is not None:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {fault}")
    broker.topics.check_is_free(name)


def config_of_new_topic(broker: BrokerServices, overrides: Mapping[str, str]) -> TopicConfig:
    """Return the effective configuration of a new topic.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    config = validate_topic_config(overrides, defaults=broker.config.topic_defaults)
    if isinstance(config, InvalidConfig):
        raise KafkaError(ErrorCode.INVALID_CONFIG, str(config))
    check_can_apply(broker, config)
    return config


def check_can_apply(broker: BrokerServices, config: TopicConfig) -> None:
    """Check that this broker, and every other member of its cluster, can apply a topic's settings.

    Raises:
        KafkaError: INVALID_CONFIG.
    """
    if broker.schemas is None and (config.confluent_key_schema_validation or config.confluent_value_schema_validation):
        raise KafkaError(ErrorCode.INVALID_CONFIG, "Schema validation needs a broker with schema.registry.enable=true.")
    check_cluster_format(broker, config.overrides, find_topic_config_key)


async def create_with_defaults(broker: BrokerServices, names: Iterable[str]) -> dict[str, KafkaError]:
    """Create topics together. The names must be valid and different. Return the errors of `create_topic` by name."""
    errors: dict[str, KafkaError] = {}
    topics: list[Topic] = []
    async for name in in_turns(names):
        try:
            if broker.is_internal(name) or name == CLUSTER_METADATA:
                await create_topic(broker, name)
            else:
                config = config_of_new_topic(broker, {})
                topics.append(Topic(name, broker.new_topic_id(), broker.config.num_partitions, {}, config))
        except KafkaError as error:
            errors[name] = error
    return errors | await broker.topics.create_all(topics)


async def create_topic(
    broker: BrokerServices, name: str, *, partition_count: int | None = None, config: TopicConfig | None = None
) -> Topic:
    """Create a topic, using the broker's defaults for omitted arguments. It is durable and usable on return.

    Raises:
        KafkaError: the errors of `check_new_name`, KAFKA_STORAGE_ERROR, or UNKNOWN_TOPIC_OR_PARTITION for an internal
            topic that its coordinator has not created yet.
    """
    if name == CONSUMER_OFFSETS:
        return await broker.groups.ensure_topic()  # as in Kafka, requesting it creates it with its own settings
    if name == SCHEMAS_TOPIC and broker.schemas is not None:
        return await broker.schemas.log.ensure_topic()
    if is_internal(name) or name == CLUSTER_METADATA:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic '{name}' yet.")
    check_new_name(broker, name)
    return await broker.topics.create(
        name,
        partition_count=broker.config.num_partitions if partition_count is None else partition_count,
        config=config_of_new_topic(broker, {}) if config is None else config,
        topic_id=broker.new_topic_id(),
    )
