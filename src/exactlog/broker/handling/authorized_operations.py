"""Computes a client's authorized operations on a resource, as the bit field of KIP-430."""

from collections.abc import Mapping
from types import MappingProxyType
from typing import Final

from exactlog.broker.request_context import RequestContext
from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType

NOT_ASKED: Final = -(2**31)
"""The value of the field if the client did not request it."""

POSSIBLE: Final[Mapping[ResourceType, tuple[Operation, ...]]] = MappingProxyType(
    {
        ResourceType.TOPIC: (
            Operation.READ,
            Operation.WRITE,
            Operation.CREATE,
            Operation.DELETE,
            Operation.ALTER,
            Operation.DESCRIBE,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
        ),
        ResourceType.GROUP: (
            Operation.READ,
            Operation.DELETE,
            Operation.DESCRIBE,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
        ),
        ResourceType.CLUSTER: (
            Operation.CREATE,
            Operation.ALTER,
            Operation.DESCRIBE,
            Operation.CLUSTER_ACTION,
            Operation.DESCRIBE_CONFIGS,
            Operation.ALTER_CONFIGS,
            Operation.IDEMPOTENT_WRITE,
        ),
    }
)
"""The operations that apply to each resource type (Apache Kafka, ``AclEntry``)."""

_ALL: Final = MappingProxyType({kind: sum(1 << operation for operation in POSSIBLE[kind]) for kind in POSSIBLE})


def authorized_operations(context: RequestContext, resource_type: ResourceType, name: str) -> int:
    """Return a bit field in which bit n is set if operation n is allowed."""
    if context.broker.allows_everything:
        return _ALL[resource_type]
    return sum(
        1 << operation for operation in POSSIBLE[resource_type] if context.would_allow(operation, resource_type, name)
    )


def cluster_authorized_operations(context: RequestContext) -> int:
    """Return the bit field for the cluster, which is 0 if the client may not describe the cluster."""
    if not context.would_allow(Operation.DESCRIBE, ResourceType.CLUSTER, CLUSTER_NAME):
        return 0
    return authorized_operations(context, ResourceType.CLUSTER, CLUSTER_NAME)
