"""One-line helpers for the admin APIs on partitions and configuration."""

from typing import NamedTuple

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages import alter_configs, incremental_alter_configs
from exactlog.core.protocol.messages.create_partitions import (
    CreatePartitionsAssignment,
    CreatePartitionsRequest,
    CreatePartitionsTopic,
)
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
SET, DELETE, APPEND, SUBTRACT = range(4)


class Rejection(NamedTuple):
    """An error code and its message."""

    error_code: ErrorCode
    message: str | None


DONE = Rejection(ErrorCode.NONE, None)


def growth(name, count, *assignments):
    """Build a request entry that grows a topic to `count` partitions, with the given replica assignments."""
    assigned = tuple(CreatePartitionsAssignment(broker_ids=brokers) for brokers in assignments)
    return CreatePartitionsTopic(name=name, count=count, assignments=assigned or None)


def create_partitions(raw, *growths, version=3, **options):
    """Send CreatePartitions, and return the result for each topic by name."""
    results = raw.ask(CreatePartitionsRequest(topics=growths, timeout_ms=10_000, **options), version).results
    assert len(results) == len({growth.name for growth in growths})
    return {result.name: Rejection(ErrorCode(result.error_code), result.error_message) for result in results}


def partition_count(raw, name):
    """Return the number of partitions of a topic."""
    asked = MetadataRequest(topics=(MetadataRequestTopic(name=name),), allow_auto_topic_creation=False)
    (described,) = raw.ask(asked, 12).topics
    return len(described.partitions)


def alter(raw, *resources, version=2, **options):
    """Send AlterConfigs for (type, name, {key: value}) resources, and return the result for each."""
    asked = tuple(
        alter_configs.AlterConfigsResource(
            resource_type=kind,
            resource_name=name,
            configs=tuple(alter_configs.AlterableConfig(name=key, value=value) for key, value in configs.items()),
        )
        for kind, name, configs in resources
    )
    return _rejections(raw.ask(alter_configs.AlterConfigsRequest(resources=asked, **options), version), asked)


def alter_incrementally(raw, *resources, version=1, **options):
    """Send IncrementalAlterConfigs for (type, name, (key, operation, value)...) resources, and return the results."""
    asked = tuple(
        incremental_alter_configs.AlterConfigsResource(
            resource_type=kind,
            resource_name=name,
            configs=tuple(
                incremental_alter_configs.AlterableConfig(name=key, config_operation=operation, value=value)
                for key, operation, value in changes
            ),
        )
        for kind, name, *changes in resources
    )
    request = incremental_alter_configs.IncrementalAlterConfigsRequest(resources=asked, **options)
    return _rejections(raw.ask(request, version), asked)


def set_on(raw, kind, name, **configs):
    """Set keys on a topic or broker, and assert success. Underscores in a key stand for dots."""
    changes = [(key.replace("_", "."), SET, str(value)) for key, value in configs.items()]
    assert alter_incrementally(raw, (kind, name, *changes)) == [DONE]


def described(raw, kind, name, *keys, **options):
    """Return a resource's settings by name. Without `keys`, return all of them."""
    asked = DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys or None)
    (result,) = raw.ask(DescribeConfigsRequest(resources=(asked,), **options), 4).results
    assert result.error_code == 0, result.error_message
    return {entry.name: entry for entry in result.configs}


def _rejections(response, asked):
    responded = [(reply.resource_type, reply.resource_name) for reply in response.responses]
    assert responded == [(resource.resource_type, resource.resource_name) for resource in asked]
    return [Rejection(ErrorCode(reply.error_code), reply.error_message) for reply in response.responses]
