"""The authorization interface (KIP-11). The broker calls an injected `Authorizer` before it executes a request."""

from enum import IntEnum
from typing import Protocol

from msgspec import Struct

ANONYMOUS = "User:ANONYMOUS"
"""The principal of an unauthenticated connection."""
BROKER_PRINCIPAL = "Broker:exactlog"
"""The principal of the broker's own requests. No client can have it, because theirs start with `User:`."""
CLUSTER_NAME = "kafka-cluster"
"""The name of the only resource of type CLUSTER."""


class ResourceType(IntEnum):
    """An ACL resource type, with Kafka's numbering."""

    TOPIC = 2
    GROUP = 3
    CLUSTER = 4
    TRANSACTIONAL_ID = 5


class Operation(IntEnum):
    """An ACL operation, with Kafka's numbering. READ, WRITE, DELETE and ALTER imply DESCRIBE."""

    READ = 3
    WRITE = 4
    CREATE = 5
    DELETE = 6
    ALTER = 7
    DESCRIBE = 8
    CLUSTER_ACTION = 9
    DESCRIBE_CONFIGS = 10
    ALTER_CONFIGS = 11
    IDEMPOTENT_WRITE = 12


class Requester(Struct, frozen=True):
    """The client that sent a request."""

    principal: str
    """The principal in Kafka's notation. An unauthenticated connection is `User:ANONYMOUS`."""
    host: str
    client_id: str | None


class Authorizer(Protocol):
    """An access policy. It runs on the event loop for every request, so it must be fast and must not block."""

    def is_allowed(self, requester: Requester, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """Return whether the operation is allowed. If not, the broker sends Kafka's error for the resource type."""


class AllowAll:
    """The default authorizer, which allows every operation."""

    def is_allowed(  # the arguments are required by `Authorizer`
        self,
        requester: Requester,  # noqa: ARG002
        operation: Operation,  # noqa: ARG002
        resource_type: ResourceType,  # noqa: ARG002
        name: str,  # noqa: ARG002
    ) -> bool:
        return True
