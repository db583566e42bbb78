"""An ACL that can never match gets a warning, whichever tool adds it."""

import pytest

from exactlog.core.security.acl_warnings import acl_warnings
from exactlog.testing import Broker, Security
from tests.security.support import USERS, acl, connected


@pytest.mark.parametrize(
    ("mistake", "named"),
    [
        (acl("user:alice", "READ", "TOPIC"), "use User:alice"),
        (acl("intern-*", "READ", "TOPIC"), "literal *"),
        (acl("NAME", "READ", "TOPIC"), "placeholder"),
        (acl(" alice", "READ", "TOPIC"), "space"),
        (acl("CN=alice, O=Example", "READ", "TOPIC"), "no certificate"),
        (acl("alice", "READ", "TOPIC", "pay*"), "--prefixed"),
        (acl("alice", "READ", "TOPIC", "orders,invoices"), "no topic can match"),
        (acl("alice", "READ", "GROUP", "*", prefixed=True), "literal *"),
        (acl("alice", "READ", "TOPIC", host="localhost"), "not an IP address"),
        (acl("alice", "WRITE", "GROUP", "billing"), "no request needs write on a group"),
        (acl("alice", "READ", "CLUSTER"), "no request needs read on a cluster"),
    ],
)
def test_mistake_gets_one_warning(mistake, named):
    (warning,) = acl_warnings([mistake])
    assert named in warning


def test_ordinary_acls_get_no_warning():
    kinds = ("TOPIC", "GROUP", "TRANSACTIONAL_ID")
    combined = [acl("alice", operation, kind, "a", prefixed=True) for operation in ("READ", "WRITE") for kind in kinds]
    others = [acl("*", "ALL", "GROUP", host="10.0.0.0/8"), acl(r"CN=Doe\, J=x,O=Example Inc", "DESCRIBE", "CLUSTER")]

    assert acl_warnings([*combined, *others]) == []


def test_broker_warns_when_a_client_adds_the_acl_and_at_each_start(tmp_path, caplog):
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    with Broker(tmp_path, security=security) as broker, connected(broker) as admin:
        admin.add_acls(acl("alice", "READ", "TOPIC", "pay*", deny=True))
    assert caplog.text.count("no topic can match pay*") == 1

    with Broker(tmp_path, security=security):
        assert caplog.text.count("no topic can match pay*") == 2
