"""The shared implementation of AlterConfigs and IncrementalAlterConfigs.

Each resource is changed atomically and gets its own result. The checks and messages follow Apache Kafka 4.4.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec import Struct

from exactlog.broker.handling.setting_formats import check_cluster_format
from exactlog.broker.handling.topic_creation import check_can_apply
from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.broker.topics.topic_registry import Topic
from exactlog.core.config.broker_configs import find_broker_config_key
from exactlog.core.config.config_changes import ConfigChange, change_broker_config, change_topic_config, check_changes
from exactlog.core.config.definition import ConfigResourceType, InvalidConfig
from exactlog.core.config.topic_configs import TopicConfig, validate_topic_config
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.topic_name import SCHEMAS_TOPIC, reason_name_is_invalid
from exactlog.storage.catalog.catalog import BrokerScope


class Alteration(Struct, frozen=True, kw_only=True):
    """The requested changes to one resource.

    Attributes:
        is_replacing: whether to drop the overrides that `changes` does not mention.
    """

    resource_type: int
    resource_name: str
    changes: Sequence[ConfigChange]
    is_replacing: bool

    @property
    def resource(self) -> tuple[int, str]:
        """The resource's type and name."""
        return self.resource_type, self.resource_name


async def alter_all(
    alterations: Sequence[Alteration], context: RequestContext, *, validate_only: bool
) -> list[KafkaError | None]:
    """Change the resources in request order. Return each one's error, or None if it succeeded."""
    times = Counter(alteration.resource for alteration in alterations)
    errors: list[KafkaError | None] = []
    async for alteration in in_turns(alterations):
        try:
            if times[alteration.resource] > 1:
                raise KafkaError(ErrorCode.INVALID_REQUEST, "Each resource must appear at most once.")
            check_changes(alteration.changes)
            await _alter(alteration, context, validate_only=validate_only)
        except KafkaError as error:
            # A copy has no traceback. Thousands of tracebacks to this frame would be cyclic garbage, and collecting
            # that stalls all clients.
            errors.append(KafkaError(error.error_code, str(error)))
        else:
            errors.append(None)
    return errors


async def _alter(alteration: Alteration, context: RequestContext, *, validate_only: bool) -> None:
    match alteration.resource_type:
        case ConfigResourceType.TOPIC:
            await _alter_topic(alteration, context, validate_only=validate_only)
        case ConfigResourceType.BROKER:
            await _alter_broker(alteration, context, validate_only=validate_only)
        case ConfigResourceType.GROUP:
            from exactlog.broker.handling.group_settings import alter_group  # noqa: PLC0415  startup does not load it

            await alter_group(
                alteration.resource_name,
                alteration.changes,
                context,
                is_replacing=alteration.is_replacing,
                validate_only=validate_only,
            )
        case ConfigResourceType.BROKER_LOGGER | ConfigResourceType.CLIENT_METRICS as known:
            name = ConfigResourceType(known).name
            raise KafkaError(
                ErrorCode.INVALID_REQUEST, f"This broker has no configuration for resources of type {name}."
            )
        case unknown:
            raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unknown resource type {unknown}")


async def _alter_topic(alteration: Alteration, context: RequestContext, *, validate_only: bool) -> None:
    name, topics = alteration.resource_name, context.broker.topics
    if not name:
        raise KafkaError(ErrorCode.INVALID_REQUEST, "Default topic resources are not allowed.")
    if not context.allows(Operation.ALTER_CONFIGS, ResourceType.TOPIC, name):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    fault = reason_name_is_invalid(name)
    if fault is not None:
        raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {fault}")

    def change(overrides: Mapping[str, str]) -> TopicConfig:
        defaults = context.broker.config.topic_defaults
        before = {} if alteration.is_replacing else overrides
        changed = change_topic_config(before, alteration.changes, defaults=defaults)
        config = validate_topic_config(changed, defaults=defaults)
        if isinstance(config, InvalidConfig):
            raise KafkaError(ErrorCode.INVALID_CONFIG, str(config))
        check_can_apply(context.broker, config)
        if name == SCHEMAS_TOPIC and context.broker.schemas is not None and _has_retention(config):
            message = f"{name} holds the schema registry, so it needs cleanup.policy=compact and no retention."
            raise KafkaError(ErrorCode.POLICY_VIOLATION, message)
        return config

    def change_topic(topic: Topic) -> TopicConfig:
        return change(topic.overrides)

    topic = topics.by_name(name)
    # As in Kafka, an invalid value is reported before an unknown topic.
    change({} if topic is None else topic.overrides)
    if topic is None:
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"The topic '{name}' does not exist.")
    if not validate_only:
        await topics.alter_config(topic, change_topic)


def _has_retention(config: TopicConfig) -> bool:
    """Return whether a topic's own settings allow or ask for the deletion of old records."""
    own = config.overrides
    is_limited = any(own.get(name, "-1").strip() != "-1" for name in ("retention.ms", "retention.bytes"))
    return is_limited or "cleanup.policy" not in own or config.cleanup_policy != ("compact",)


async def _alter_broker(alteration: Alteration, context: RequestContext, *, validate_only: bool) -> None:
    scope = _scope_of(alteration.resource_name, node_id=context.broker.node_id)
    if not context.allows(Operation.ALTER_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    if scope is BrokerScope.NODE and context.broker.cluster is not None:
        raise KafkaError(
            ErrorCode.INVALID_REQUEST, "Members of a cluster share their dynamic settings. Alter the cluster default."
        )

    def change(before: Mapping[str, str]) -> Mapping[str, str]:
        overrides = change_broker_config(before, alteration.changes, is_replacing=alteration.is_replacing)
        check_cluster_format(context.broker, overrides, find_broker_config_key)
        return overrides

    if validate_only:
        context.broker.running.check(scope, change)
    else:
        await context.broker.running.alter(scope, change)


def _scope_of(name: str, *, node_id: int) -> BrokerScope:
    if not name:
        return BrokerScope.CLUSTER
    if not (name.isascii() and name.removeprefix("-").isdigit()):
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Node id must be an integer, but it is: {name}")
    if int(name) != node_id:
        raise KafkaError(ErrorCode.INVALID_REQUEST, f"Unexpected broker id, expected {node_id}, but received {name}")
    return BrokerScope.NODE
