"""Runs a piece of work with exactly the ACLs that docs/reference/acls.md lists for it, and without each one of them."""

import os
from contextlib import contextmanager

from exactlog.core.security.acls import AclFilter
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, acl, connected

_KINDS = {"topic": "TOPIC", "group": "GROUP", "id": "TRANSACTIONAL_ID", "cluster": "CLUSTER"}


@contextmanager
def secured_broker():
    with Broker(config=QUICK, security=Security(USERS, protocol="SASL_PLAINTEXT", acls=True)) as broker:
        yield broker


def properties(broker, user):
    return broker.client_config(user) | {"sasl.mechanism": "PLAIN"}  # the broker caches PLAIN's hash


def new_name():
    return f"n{os.urandom(4).hex()}"


def acls_of(rights, name):
    """Build alice's ACLs. A right is `OPERATION KIND [NAME]`, where `@` stands for `name` and `*` ends a prefix."""
    acls = []
    for right in rights:
        operation, kind, *resource = right.replace("@", name).split()
        text = "".join(resource)
        operation = operation.upper().replace("-", "_")
        acls.append(
            acl("alice", operation, _KINDS[kind], text.rstrip("*"), prefixed=text.endswith("*") and text != "*")
        )
    return acls


def grant(broker, rights, name):
    """Replace alice's ACLs."""
    acls = acls_of(rights, name)
    with connected(broker) as admin:
        admin.delete_acls(AclFilter(principal="User:alice"))
        if acls:
            admin.add_acls(*acls)


def assert_names(error_text, right, name):
    assert is_named(error_text, right, name), (right, error_text)


def is_named(error_text, right, name):
    """Return whether an error names a right, or describe on the same resource, which that right includes."""
    operation, kind, *resource = right.replace("@", name).split()
    words = {"id": "transactional id"}.get(kind, kind)
    text = "".join(resource)
    targets = [f"{words} {text.rstrip('*')}".strip(), f"{words}s with the prefix {text.rstrip('*')}"]
    wanted = [f"needs {each} on the {target}" for each in (operation, "describe") for target in targets]
    return any(each in error_text for each in wanted)
