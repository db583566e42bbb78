"""Finds ACLs that Kafka accepts although they can never match, or only a name that is almost certainly a mistake."""

import ipaddress
import re
from collections import defaultdict
from collections.abc import Collection, Iterator
from typing import Final

from exactlog.core.model.topic_name import reason_name_is_invalid
from exactlog.core.security.acls import EVERYONE, WILDCARD, Acl, AclOperation, AclResource, PatternType
from exactlog.core.security.needs import UNKNOWN_PRINCIPAL, spelled

_CONFIGS: Final = {AclOperation.DESCRIBE_CONFIGS, AclOperation.ALTER_CONFIGS}
_NEVER_CHECKED: Final[dict[int, Collection[int]]] = {
    AclResource.TOPIC: {AclOperation.CLUSTER_ACTION, AclOperation.IDEMPOTENT_WRITE},
    AclResource.GROUP: {*AclOperation} - {AclOperation.READ, AclOperation.DELETE} - _CONFIGS,
    AclResource.TRANSACTIONAL_ID: {*AclOperation} - {AclOperation.WRITE, AclOperation.TWO_PHASE_COMMIT},
    AclResource.CLUSTER: {AclOperation.READ, AclOperation.WRITE},
}
_ON_EVERY_TYPE: Final = {AclOperation.ALL, AclOperation.DESCRIBE}
_SPACED_SUBJECT: Final = re.compile(r"(?<!\\), +[A-Za-z]+ ?=|^(CN|O|OU|C) = |^/[A-Za-z]+=")


def reason_never_matches(acl: Acl) -> str | None:
    """Return why no request can match a valid ACL's principal, topic or host, or None if one can."""
    kind, _, user = acl.principal.partition(":")
    if kind != "User":
        return f"no client can have the principal {acl.principal}; use User:{user}"
    if acl.resource_type == AclResource.TOPIC and not _is_wildcard(acl):
        if WILDCARD in acl.resource_name:
            return f"no topic can match {acl.resource_name}; use * alone, or --prefixed without *"
        is_dots = acl.pattern_type == PatternType.PREFIXED and acl.resource_name in {".", ".."}
        if not is_dots and (reason := reason_name_is_invalid(acl.resource_name)):
            return f"no topic can match {acl.resource_name}: {reason}"
    if acl.host != WILDCARD:
        try:
            ipaddress.ip_network(acl.host, strict=False)
        except ValueError:
            return f"the host {acl.host} is not an IP address or a CIDR block"
    return None


def acl_warnings(acls: Collection[Acl]) -> list[str]:
    """Describe the mistakes in a set of valid ACLs, each one once."""
    warnings = [warning for acl in acls for warning in _warnings_of(acl)]
    return list(dict.fromkeys([*warnings, *_inapplicable_operations(acls)]))


def _warnings_of(acl: Acl) -> Iterator[str]:
    if reason := reason_never_matches(acl):
        yield reason
        return
    user = acl.principal.removeprefix("User:")
    if WILDCARD in user and acl.principal != EVERYONE:
        yield f"the * in {acl.principal} matches only a literal *; name each user, or use {EVERYONE} for everyone"
    if acl.principal == UNKNOWN_PRINCIPAL:
        yield f"{acl.principal} is a placeholder; replace NAME with the user's name"
    if not user or user != user.strip():
        yield f"the name in the principal {acl.principal!r} is empty, or starts or ends with a space"
    if _SPACED_SUBJECT.search(user):
        yield f"no certificate has the principal {acl.principal}; write its subject as in User:CN=alice,O=Example"
    if WILDCARD in acl.resource_name and not _is_wildcard(acl):
        yield f"the * in {acl.resource_name} matches only a literal *; use * alone, or --prefixed without *"


def _inapplicable_operations(acls: Collection[Acl]) -> Iterator[str]:
    """Report a resource only if none of its operations applies, because one command adds every combination."""
    operations: defaultdict[tuple[str, int, int, str], set[int]] = defaultdict(set)
    for acl in acls:
        operations[acl.principal, acl.permission_type, acl.resource_type, acl.resource_name].add(acl.operation)
    for (principal, _, kind, name), found in operations.items():
        if all(each in _NEVER_CHECKED.get(kind, ()) and each not in _ON_EVERY_TYPE for each in found):
            words = " or ".join(spelled(AclOperation(each)) for each in sorted(found))
            resource = spelled(AclResource(kind)).replace("-", " ")
            yield f"no request needs {words} on a {resource}, so the ACL of {principal} for {name} has no effect"


def _is_wildcard(acl: Acl) -> bool:
    return (acl.resource_name, acl.pattern_type) == (WILDCARD, PatternType.LITERAL)
