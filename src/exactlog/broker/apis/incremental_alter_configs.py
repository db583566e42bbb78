"""IncrementalAlterConfigs (key 44), versions 0 to 1 (KIP-339).

Sets, deletes, appends to or subtracts from individual keys of a topic (type 2) or a broker (type 4; an empty name means
all brokers), or only validates the changes (`validate_only`). A list without an override starts from the broker's
default. When the response is sent, the change is durable and applies to open partitions. Each partition's delta log
records it.

A group (type 32) has the settings of `core.config.group_configs`.

Errors: INVALID_CONFIG, UNKNOWN_TOPIC_OR_PARTITION, INVALID_TOPIC_EXCEPTION, INVALID_REQUEST (duplicate resource or key,
null value, unknown operation, a broker key that needs a restart, another broker's id), KAFKA_STORAGE_ERROR,
TOPIC_AUTHORIZATION_FAILED, CLUSTER_AUTHORIZATION_FAILED.

Not done: the configuration of loggers and client metrics (INVALID_REQUEST).
"""

from exactlog.broker.handling.config_alteration import Alteration, alter_all
from exactlog.broker.request_context import RequestContext
from exactlog.core.config.config_changes import ConfigChange
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.incremental_alter_configs import (
    AlterConfigsResourceResponse,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)


async def handle(request: IncrementalAlterConfigsRequest, context: RequestContext) -> IncrementalAlterConfigsResponse:
    alterations = [
        Alteration(
            resource_type=resource.resource_type,
            resource_name=resource.resource_name,
            changes=[ConfigChange(config.name, config.config_operation, config.value) for config in resource.configs],
            is_replacing=False,
        )
        for resource in request.resources
    ]
    errors = await alter_all(alterations, context, validate_only=request.validate_only)
    return IncrementalAlterConfigsResponse(
        responses=tuple(
            AlterConfigsResourceResponse(
                error_code=ErrorCode.NONE if error is None else error.error_code,
                error_message=None if error is None else str(error),
                resource_type=resource.resource_type,
                resource_name=resource.resource_name,
            )
            for resource, error in zip(request.resources, errors, strict=True)
        )
    )
