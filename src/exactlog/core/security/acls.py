"""ACLs and the filters that select them, with Kafka's numbering (KIP-11, KIP-290)."""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType

ANY: Final = 1
"""In a filter, it matches every value of a numeric field."""
WILDCARD: Final = "*"
EVERYONE: Final = "User:*"
TEXT_BYTES_MAX: Final = 32_767
"""Kafka's limit for a string. A longer one could not be listed in the older API versions."""


class AclResource(IntEnum):
    """The resource types of `ResourceType`, and those that only Kafka checks."""

    TOPIC = ResourceType.TOPIC
    GROUP = ResourceType.GROUP
    CLUSTER = ResourceType.CLUSTER
    TRANSACTIONAL_ID = ResourceType.TRANSACTIONAL_ID
    DELEGATION_TOKEN = 6
    USER = 7


class AclOperation(IntEnum):
    """ALL, the operations of `Operation`, and those that only Kafka checks."""

    ALL = 2
    READ = Operation.READ
    WRITE = Operation.WRITE
    CREATE = Operation.CREATE
    DELETE = Operation.DELETE
    ALTER = Operation.ALTER
    DESCRIBE = Operation.DESCRIBE
    CLUSTER_ACTION = Operation.CLUSTER_ACTION
    DESCRIBE_CONFIGS = Operation.DESCRIBE_CONFIGS
    ALTER_CONFIGS = Operation.ALTER_CONFIGS
    IDEMPOTENT_WRITE = Operation.IDEMPOTENT_WRITE
    CREATE_TOKENS = 13
    DESCRIBE_TOKENS = 14
    TWO_PHASE_COMMIT = 15


class PatternType(IntEnum):
    LITERAL = 3
    PREFIXED = 4


MATCH: Final = 2
"""As the pattern type of a filter, it selects every ACL that applies to the named resource."""


class Permission(IntEnum):
    DENY = 2
    ALLOW = 3


_ENUMS: Final = (
    ("resource_type", AclResource),
    ("pattern_type", PatternType),
    ("operation", AclOperation),
    ("permission_type", Permission),
)


class Acl(Struct, frozen=True, order=True, array_like=True, gc=False):
    """Allows or denies one operation on matching resources to a principal at a host. `fault` validates it."""

    resource_type: int
    resource_name: str
    pattern_type: int
    principal: str
    host: str
    operation: int
    permission_type: int

    def fault(self) -> str | None:
        """Return why this ACL is invalid, or None if it is valid."""
        for name, kind in _ENUMS:
            if getattr(self, name) not in kind.__members__.values():
                return f"An ACL cannot have the {name.replace('_', ' ')} {getattr(self, name)}."
        if not self.resource_name:
            return "The resource name of an ACL must not be empty."
        if self.resource_type == AclResource.CLUSTER and self.resource_name != CLUSTER_NAME:
            return f"The name of the cluster resource must be {CLUSTER_NAME}."
        if max(len(text.encode()) for text in (self.resource_name, self.principal, self.host)) > TEXT_BYTES_MAX:
            return f"The name, principal and host of an ACL may each have {TEXT_BYTES_MAX} bytes."
        if ":" not in self.principal:
            return f"The principal {self.principal} must have a type, as in User:{self.principal}."
        return None

    def applies_to(self, name: str) -> bool:
        if self.pattern_type == PatternType.PREFIXED:
            return name.startswith(self.resource_name)
        return self.resource_name in {name, WILDCARD}


class AclFilter(Struct, frozen=True):
    """Selects ACLs. `ANY` and None match everything, and `*` matches only an ACL that has `*`."""

    resource_type: int = ANY
    resource_name: str | None = None
    pattern_type: int = ANY
    principal: str | None = None
    host: str | None = None
    operation: int = ANY
    permission_type: int = ANY

    def fault(self) -> str | None:
        """Return why this filter is invalid, or None if it is valid."""
        for name, kind in _ENUMS:
            if not ANY <= getattr(self, name) <= max(kind):
                return f"An ACL filter cannot have the {name.replace('_', ' ')} {getattr(self, name)}."
        return None

    def matches(self, acl: Acl) -> bool:
        name = self.resource_name
        return (
            self.principal in (None, acl.principal)
            and self.resource_type in (ANY, acl.resource_type)
            and self.pattern_type in (ANY, MATCH, acl.pattern_type)
            and (name is None or (acl.applies_to(name) if self.pattern_type == MATCH else name == acl.resource_name))
            and self.host in (None, acl.host)
            and self.operation in (ANY, acl.operation)
            and self.permission_type in (ANY, acl.permission_type)
        )
