"""DescribeConfigs (key 32), versions 0 to 4.

Returns the configuration of a topic (type 2) or this broker (type 4), with the source of each value. An empty broker
name returns the cluster-wide overrides. An empty or null key list selects all keys, except Kafka's keys that have no
effect and are not set. A key is also returned under its aliases. Version 0 reports only whether a value is the default.

A group (type 32) has the settings of `core.config.group_configs`.

Errors: UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION, INVALID_REQUEST (another broker's id),
TOPIC_AUTHORIZATION_FAILED, CLUSTER_AUTHORIZATION_FAILED.

Not done: the configuration of loggers and client metrics (INVALID_REQUEST).
"""

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from exactlog.broker.handling.turns import in_turns
from exactlog.broker.request_context import RequestContext
from exactlog.core.config.broker_configs import (
    UnknownConfig,
    describe_broker_config,
    describe_cluster_config,
    describe_for_kafka_tools,
    find_broker_config_key,
)
from exactlog.core.config.definition import ConfigEntry, ConfigResourceType, ConfigSource
from exactlog.core.config.topic_configs import describe_topic_config
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import KafkaError
from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResourceResult,
    DescribeConfigsResponse,
    DescribeConfigsResult,
    DescribeConfigsSynonym,
)


async def handle(request: DescribeConfigsRequest, context: RequestContext) -> DescribeConfigsResponse:
    defaults = describe_broker_config(context.broker.running.layers)  # takes several times as long as one topic
    results = [await _describe(resource, request, context, defaults) async for resource in in_turns(request.resources)]
    return DescribeConfigsResponse(results=tuple(results))


async def _describe(
    resource: DescribeConfigsResource,
    request: DescribeConfigsRequest,
    context: RequestContext,
    defaults: Sequence[ConfigEntry],
) -> DescribeConfigsResult:
    try:
        entries = await _entries(resource, context, defaults)
    except KafkaError as error:
        return DescribeConfigsResult(
            error_code=error.error_code,
            error_message=str(error),
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
        )
    return DescribeConfigsResult(
        error_message="",  # Kafka sends an empty string here, not null
        resource_type=resource.resource_type,
        resource_name=resource.resource_name,
        configs=tuple(_result(entry, request, context) for entry in _select_keys(entries, resource)),
    )


def _select_keys(entries: Sequence[ConfigEntry], resource: DescribeConfigsResource) -> Iterable[ConfigEntry]:
    """Select the requested entries, under the names that the request uses."""
    if not resource.configuration_keys:
        return entries
    if resource.resource_type != ConfigResourceType.BROKER:
        return [entry for entry in entries if entry.name in resource.configuration_keys]
    found = {name: find_broker_config_key(name, with_hint=False) for name in resource.configuration_keys}
    by_name = {entry.name: entry for entry in entries}
    return [
        replace(by_name[key.name], name=name)
        for name, key in found.items()
        if not isinstance(key, UnknownConfig) and key.name in by_name
    ]


async def _entries(
    resource: DescribeConfigsResource, context: RequestContext, defaults: Sequence[ConfigEntry]
) -> Sequence[ConfigEntry]:
    """Return the configuration of a resource.

    Raises:
        KafkaError: the resource does not exist, or the client may not describe it.
    """
    match resource.resource_type:
        case ConfigResourceType.TOPIC:
            return _topic_entries(resource.resource_name, context, defaults)
        case ConfigResourceType.BROKER:
            return _broker_entries(resource.resource_name, resource.configuration_keys or (), context)
        case ConfigResourceType.GROUP:
            from exactlog.broker.handling.group_settings import group_entries  # noqa: PLC0415  startup does not load it

            return await group_entries(resource.resource_name, context, defaults)
        case _:
            raise KafkaError(
                ErrorCode.INVALID_REQUEST,
                f"This broker has no configuration for resources of type {resource.resource_type}.",
            )


def _topic_entries(name: str, context: RequestContext, defaults: Sequence[ConfigEntry]) -> Sequence[ConfigEntry]:
    if not context.allows(Operation.DESCRIBE_CONFIGS, ResourceType.TOPIC, name):
        raise KafkaError(ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    topic = context.broker.topics.by_name(name)
    if topic is None:
        fault = reason_name_is_invalid(name)
        if fault is not None:
            raise KafkaError(ErrorCode.INVALID_TOPIC_EXCEPTION, f"Topic name is invalid: {fault}")
        raise KafkaError(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"There is no topic '{name}'.")
    return describe_topic_config(topic.config, broker=defaults)


def _broker_entries(name: str, requested: Iterable[str], context: RequestContext) -> Sequence[ConfigEntry]:
    if not context.allows(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME):
        raise KafkaError(ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    broker = context.broker
    if not name:
        return describe_cluster_config(broker.running.layers)
    if name != str(broker.node_id):
        raise KafkaError(
            ErrorCode.INVALID_REQUEST,
            f"Unexpected broker id, expected {broker.node_id} or empty string, but received {name}",
        )
    replica_count = len(broker.view().replicas)
    return describe_for_kafka_tools(broker.running.layers, replica_count=replica_count, requested=requested)


def _result(
    entry: ConfigEntry, request: DescribeConfigsRequest, context: RequestContext
) -> DescribeConfigsResourceResult:
    synonyms: tuple[DescribeConfigsSynonym, ...] = ()
    if request.include_synonyms:
        synonyms = tuple(DescribeConfigsSynonym(name=s.name, value=s.value, source=s.source) for s in entry.synonyms)
    return DescribeConfigsResourceResult(
        name=entry.name,
        value=None if entry.is_sensitive else entry.value,
        read_only=entry.is_read_only,
        is_default=context.api_version == 0 and entry.source is ConfigSource.DEFAULT_CONFIG,
        config_source=entry.source,
        is_sensitive=entry.is_sensitive,
        synonyms=synonyms,
        config_type=entry.type,
        documentation=entry.documentation if request.include_documentation else None,
    )
