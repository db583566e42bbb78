"""ListConfigResources (key 74), versions 0 to 1.

Lists this broker, all topics and the groups with settings, optionally filtered by resource type (KIP-1142). Version 0
asks only for client metrics (KIP-714), so its result is empty.

Errors: UNSUPPORTED_VERSION (unknown resource type), CLUSTER_AUTHORIZATION_FAILED.

Not done: loggers and client metrics, which are never listed.
"""

from exactlog.broker.request_context import RequestContext
from exactlog.core.config.definition import ConfigResourceType
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.list_config_resources import (
    ConfigResource,
    ListConfigResourcesRequest,
    ListConfigResourcesResponse,
)

TYPES_SINCE = 1


async def handle(request: ListConfigResourcesRequest, context: RequestContext) -> ListConfigResourcesResponse:
    if not context.allows(Operation.DESCRIBE_CONFIGS, ResourceType.CLUSTER, CLUSTER_NAME):
        return ListConfigResourcesResponse(error_code=ErrorCode.CLUSTER_AUTHORIZATION_FAILED)
    requested = set(request.resource_types) or set(ConfigResourceType)
    if context.api_version < TYPES_SINCE:
        requested = {ConfigResourceType.CLIENT_METRICS}
    if not requested <= set(ConfigResourceType):
        return ListConfigResourcesResponse(error_code=ErrorCode.UNSUPPORTED_VERSION)
    broker = context.broker
    names = {
        ConfigResourceType.BROKER: [str(broker.node_id)],
        ConfigResourceType.TOPIC: [topic.name for topic in broker.topics.topics()],
    }
    if ConfigResourceType.GROUP in requested:
        runners = await broker.groups.load_all()
        if isinstance(runners, ErrorCode):
            return ListConfigResourcesResponse(error_code=runners)
        machines = filter(None, (runner.machine.shares for runner in runners))
        names[ConfigResourceType.GROUP] = [group_id for machine in machines for group_id in machine.overrides]
    return ListConfigResourcesResponse(
        config_resources=tuple(
            ConfigResource(resource_name=name, resource_type=kind)
            for kind, found in names.items()
            if kind in requested
            for name in found
        )
    )
