"""Names the permission that an operation needs, in the words of `exactlog acl add`."""

import re
import shlex
from enum import IntEnum
from typing import Final, NamedTuple

from exactlog.core.model.authorization import CLUSTER_NAME, Operation, ResourceType

UNKNOWN_PRINCIPAL: Final = "User:NAME"
"""Stands for the denied user in a hint."""
_GENERATED: Final = {
    ResourceType.TRANSACTIONAL_ID: (re.compile(r"(exactlog-(?:http|journals|sink)-).+"), Operation.WRITE),
    ResourceType.GROUP: (re.compile(r"(replicator-|exactlog-sink-).+"), Operation.READ),
}
"""Names that exactlog generates, and the operation that their user needs. An ACL must name their prefix."""


class Need(NamedTuple):
    """An operation on a resource."""

    operation: Operation
    resource_type: ResourceType
    name: str = CLUSTER_NAME

    def __str__(self) -> str:
        operation, name, is_prefix = self._grant()
        if self.resource_type is ResourceType.CLUSTER:
            return f"{spelled(operation)} on the cluster"
        kind = spelled(self.resource_type).replace("-", " ")
        return f"{spelled(operation)} on the {kind}{'s with the prefix' * is_prefix} {name}"

    def hint(self) -> str:
        """Return advice with the command that grants the permission."""
        operation, name, is_prefix = self._grant()
        words = ["--principal", UNKNOWN_PRINCIPAL, "--operation", spelled(operation)]
        words.append(f"--{spelled(self.resource_type)}")
        if self.resource_type is not ResourceType.CLUSTER:
            words += [name, *["--prefixed"] * is_prefix]
        hint = f"An administrator can allow it with `exactlog acl add {shlex.join(words)}`."
        if operation is Operation.DESCRIBE and self.resource_type is not ResourceType.CLUSTER:
            hint += " To read or write, allow that operation instead, because it includes describe."
        return hint

    def _grant(self) -> tuple[Operation, str, bool]:
        """Return the operation and the name of the ACL to add, and whether the name is a prefix."""
        pattern, operation = _GENERATED.get(self.resource_type, (None, self.operation))
        if pattern is not None and (match := pattern.fullmatch(self.name)):
            return operation if self.operation is Operation.DESCRIBE else self.operation, match[1], True
        return self.operation, self.name, False


def on_topic(operation: Operation, name: str) -> Need:
    return Need(operation, ResourceType.TOPIC, name)


def on_group(operation: Operation, name: str) -> Need:
    return Need(operation, ResourceType.GROUP, name)


def on_transactional_id(operation: Operation, name: str) -> Need:
    return Need(operation, ResourceType.TRANSACTIONAL_ID, name)


def on_cluster(operation: Operation) -> Need:
    return Need(operation, ResourceType.CLUSTER)


def spelled(member: IntEnum) -> str:
    """Return an operation or another part of an ACL as the command line spells it."""
    return member.name.lower().replace("_", "-")
