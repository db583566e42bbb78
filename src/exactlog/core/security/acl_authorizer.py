"""Decides requests by a set of ACLs, as Kafka's `StandardAuthorizer` does.

A super user may do everything. Otherwise a matching DENY wins over any ALLOW, and a request that no ACL allows is
denied, unless `allow_without_acl` is set and the resource has no ACL for any principal.
"""

import ipaddress
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator
from functools import lru_cache
from typing import Final

from exactlog.core.model.authorization import BROKER_PRINCIPAL, Operation, Requester, ResourceType
from exactlog.core.security.acls import EVERYONE, WILDCARD, Acl, AclOperation, PatternType, Permission
from exactlog.core.security.certificates import former_spelling

_DECISIONS_MAX: Final = 20_000
_CACHED_NAME_LENGTH_MAX: Final = 256  # clients choose the names, so longer ones could fill the memory
_IMPLIED_BY: Final[dict[int, tuple[int, ...]]] = {
    Operation.DESCRIBE: (Operation.READ, Operation.WRITE, Operation.DELETE, Operation.ALTER),
    Operation.DESCRIBE_CONFIGS: (Operation.ALTER_CONFIGS,),
}
"""Only an ALLOW implies other operations."""


class AclAuthorizer:
    """An `Authorizer` that finds a resource's ACLs by hash lookups and caches its decisions."""

    def __init__(self, *, super_users: Collection[str] = (), allow_without_acl: bool = False) -> None:
        self._super_users = {*super_users, BROKER_PRINCIPAL}
        self._allow_without_acl = allow_without_acl
        self._index = _Index(())

    def load(self, acls: Iterable[Acl]) -> None:
        """Replace all ACLs atomically. Any thread may call this."""
        self._index = _Index(acls)

    @property
    def revision(self) -> object:
        """An object that is replaced whenever the ACLs are."""
        return self._index

    def is_allowed(self, requester: Requester, operation: Operation, resource_type: ResourceType, name: str) -> bool:
        """See `Authorizer`."""
        index, key = self._index, (requester.principal, requester.host, operation, resource_type, name)
        decision = index.decisions.get(key)
        if decision is None:
            decision = self._decide(requester, operation, list(index.acls_of(resource_type, name)))
            if len(name) <= _CACHED_NAME_LENGTH_MAX:
                if len(index.decisions) >= _DECISIONS_MAX:
                    index.decisions.clear()
                index.decisions[key] = decision
        return decision

    def allows_any(self, requester: Requester, operation: Operation, resource_type: ResourceType) -> bool:
        """Return whether the operation is allowed on some resource of the type, even one that does not exist yet."""
        by_principal = self._index.by_principal
        acls = [acl for principal in (*_spellings(requester), EVERYONE) for acl in by_principal.get(principal, ())]
        # A name that ends in NUL stands for the names that only a prefix or the wildcard matches.
        names = {acl.resource_name + "\0" * (acl.pattern_type == PatternType.PREFIXED) for acl in acls}
        return any(self.is_allowed(requester, operation, resource_type, name) for name in ("\0", *names))

    def _decide(self, requester: Requester, operation: Operation, acls: list[Acl]) -> bool:
        spellings = _spellings(requester)
        if spellings & self._super_users:
            return True
        is_allowed = self._allow_without_acl and not acls
        for acl in acls:
            if (acl.principal == EVERYONE or acl.principal in spellings) and _covers(acl.host, requester.host):
                is_named = acl.operation in {operation, AclOperation.ALL}
                if acl.permission_type == Permission.ALLOW:
                    is_allowed = is_allowed or is_named or acl.operation in _IMPLIED_BY.get(operation, ())
                elif is_named:
                    return False
        return is_allowed


class _Index:
    """One set of ACLs, and the decisions that were computed from it."""

    def __init__(self, acls: Iterable[Acl]) -> None:
        self.decisions: dict[tuple[str, str, int, int, str], bool] = {}
        self.by_principal: defaultdict[str, list[Acl]] = defaultdict(list)
        self._by_pattern: defaultdict[tuple[int, int, str], list[Acl]] = defaultdict(list)
        for acl in acls:
            self.by_principal[acl.principal].append(acl)
            self._by_pattern[acl.resource_type, acl.pattern_type, acl.resource_name].append(acl)
        self._prefix_lengths = {len(name) for _, kind, name in self._by_pattern if kind == PatternType.PREFIXED}

    def acls_of(self, resource_type: int, name: str) -> Iterator[Acl]:
        for literal in (name, WILDCARD):
            yield from self._by_pattern.get((resource_type, PatternType.LITERAL, literal), ())
        for length in self._prefix_lengths:
            if length <= len(name):
                yield from self._by_pattern.get((resource_type, PatternType.PREFIXED, name[:length]), ())


def _spellings(requester: Requester) -> set[str]:
    return {requester.principal, former_spelling(requester.principal)}


@lru_cache(maxsize=1_024)
def _covers(pattern: str, host: str) -> bool:
    """Return whether an ACL's host, which is `*`, an address or a CIDR block, includes the client's address."""
    if pattern in {WILDCARD, host}:
        return True
    try:
        address, network = ipaddress.ip_address(host), ipaddress.ip_network(pattern, strict=False)
    except ValueError:  # as in Kafka, a host name matches nothing
        return False
    return (getattr(address, "ipv4_mapped", None) or address) in network
