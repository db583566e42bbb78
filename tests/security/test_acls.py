"""Stored users and ACLs: their rules, their APIs and their durability."""

import sqlite3
import tarfile
from contextlib import closing

import pytest
from msgspec.structs import replace

from exactlog.core.model.authorization import Operation, Requester, ResourceType
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import DamageError
from exactlog.core.protocol.messages.alter_user_scram_credentials import ScramCredentialDeletion
from exactlog.core.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    UserName,
)
from exactlog.core.security import security_state_format
from exactlog.core.security.acl_authorizer import AclAuthorizer
from exactlog.core.security.acls import AclFilter
from exactlog.storage.catalog.catalog import Catalog
from exactlog.testing import Broker, Security
from tests.security import acl_examples
from tests.security.support import QUICK, USERS, SecureClient, acl, connected, upsertion
from tests.support.archives import ARCHIVES
from tests.support.raw_client import batch_of

EVERY = {"READ", "WRITE", "CREATE", "DELETE", "ALTER", "DESCRIBE", "DESCRIBE_CONFIGS", "ALTER_CONFIGS"}


def acl_broker(data_dir=None, **config):
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    return Broker(data_dir, config=QUICK | {"in.memory": data_dir is None} | config, security=security)


@pytest.fixture
def broker():
    with acl_broker() as running:
        yield running


@pytest.fixture
def admin(broker):
    with connected(broker) as client:
        yield client


def format_of(data_dir):
    with closing(sqlite3.connect(data_dir / "catalog.db")) as database:
        return int(database.execute("SELECT value FROM settings WHERE name = 'format_version'").fetchone()[0])


def test_decisions_follow_kafkas_rules(broker, admin):
    admin.add_users(*acl_examples.USERS)
    admin.add_acls(*acl_examples.ACLS)
    for name in acl_examples.NAMES:
        admin.create_topic(name)
    found = {}
    for user in acl_examples.USERS:
        with connected(broker, user) as client:
            found[user] = acl_examples.decisions(client)

    assert found["ann"]["topics"] == {
        "pay": {"WRITE", "DESCRIBE"},
        "pay.eu": {"READ", "DESCRIBE"},
        "public": {"DESCRIBE"},
    }
    assert found["ben"]["topics"] == {
        "pay": EVERY,
        "pay.eu.secret": EVERY,
        "payroll": EVERY - {"READ"},
        "public": EVERY,
    }
    assert found["cy"]["topics"] == {"public": {"DESCRIBE", "ALTER_CONFIGS", "DESCRIBE_CONFIGS"}}
    assert [of["cluster"] for of in found.values()] == [set(), {"ALTER", "DESCRIBE"}, set(), set()]
    assert [of["idempotent"] for of in found.values()] == [True, True, True, False]
    assert [len(admin.acls(wanted)) for wanted in acl_examples.FILTERS] == [16, 4, 3, 1, 2, 1, 4, 2]


@pytest.mark.parametrize(
    ("pattern", "host", "matches"),
    [
        ("10.0.0.0/8", "10.1.2.3", True),
        ("10.0.0.0/8", "11.1.2.3", False),
        ("10.1.2.3", "::ffff:10.1.2.3", True),
        ("0:0:0:0:0:0:0:1", "::1", True),
        ("::1", "127.0.0.1", False),
        ("localhost", "127.0.0.1", False),
    ],
)
def test_host_is_compared_as_an_address(pattern, host, matches):
    authorizer = AclAuthorizer()
    authorizer.load([acl("a", "READ", "TOPIC", host=pattern)])

    assert authorizer.is_allowed(Requester("User:a", host, None), Operation.READ, ResourceType.TOPIC, "t") is matches


def test_allow_everyone_applies_only_until_a_resource_has_an_acl():
    with acl_broker(**{"allow.everyone.if.no.acl.found": True}) as broker, connected(broker, "bob") as bob:
        topic = bob.create_topic()
        assert bob.produce(topic, batch_of(b"a")).error_code == 0
        bob.add_acls(acl("alice", "READ", "TOPIC", topic.name))
        assert bob.produce(topic, batch_of(b"a")).error_code == 29


def test_change_applies_to_the_next_request_of_an_open_connection(broker, admin):
    topic, granted = admin.create_topic(), acl("bob", "WRITE", "TOPIC")
    with connected(broker, "bob") as bob:
        admin.add_acls(granted, granted)
        assert bob.produce(topic, batch_of(b"a")).error_code == 0
        assert admin.delete_acls(AclFilter(principal="User:bob")) == [granted]
        assert bob.produce(topic, batch_of(b"a")).error_code == 29


def test_invalid_acl_is_rejected_and_the_others_are_stored(admin):
    valid = acl("bob", "READ", "TOPIC")
    changes = [{"resource_name": ""}, {"principal": "bob"}, {"resource_type": 4}, {"operation": 1}, {"pattern_type": 2}]

    assert admin.try_acls(*(replace(valid, **change) for change in changes), valid) == [42] * 5 + [0]
    assert admin.acls() == [valid]


def test_change_above_a_limit_stores_nothing(admin, monkeypatch):
    monkeypatch.setattr(security_state_format, "ACLS_MAX", 1)

    assert admin.try_acls(acl("a", "READ", "TOPIC"), acl("b", "READ", "TOPIC")) == [ErrorCode.POLICY_VIOLATION] * 2
    assert admin.acls() == []


def test_each_user_of_a_request_gets_its_own_result(admin):
    upsertions = [
        upsertion("new"),
        upsertion(""),
        upsertion("few", iterations=4095),
        upsertion("many", iterations=16385),
        upsertion("odd", mechanism=3),
        *[upsertion("twice")] * 2,
    ]

    results = admin.alter_users(upsertions=upsertions, deletions=[ScramCredentialDeletion(name="gone", mechanism=1)])
    names = tuple(UserName(name=name) for name in ("new", "few", "bob", "bob"))
    described = admin.ask(DescribeUserScramCredentialsRequest(users=names), 0).results

    assert results == {"new": 0, "": 93, "few": 93, "many": 93, "odd": 33, "twice": 92, "gone": 91}
    assert [(each.error_code, len(each.credential_infos)) for each in described] == [(0, 1), (91, 0), (92, 0)]


def test_users_and_acls_survive_a_crash(tmp_path):
    with acl_broker(tmp_path) as broker:
        with connected(broker) as admin:
            topic = admin.create_topic()
            admin.add_users("carol")
            admin.delete_user("bob")
            admin.add_acls(acl("carol", "WRITE", "TOPIC"))
        broker.kill()
        broker.restart()

        with connected(broker, "carol") as carol, SecureClient(broker.port) as bob:
            assert (carol.produce(topic, batch_of(b"a")).error_code, carol.fetch(topic, 0).error_code) == (0, 29)
            assert bob.try_login("bob", USERS["bob"]).error_code == ErrorCode.SASL_AUTHENTICATION_FAILED


def test_format_rises_only_with_the_first_user_or_acl(tmp_path):
    with (
        Broker(tmp_path, config={"acl.enabled": True, "super.users": "User:ANONYMOUS"}) as broker,
        SecureClient(broker.port) as client,
    ):
        assert client.delete_acls(AclFilter()) == []
        assert format_of(tmp_path) == 1
        client.add_acls(acl("bob", "READ", "TOPIC"))
        assert format_of(tmp_path) == 3
    with closing(Catalog(str(tmp_path / "catalog.db"))) as catalog:
        catalog.set_member(is_member=True)
        catalog.set_security_state(catalog.security_state())
        assert format_of(tmp_path) == 4
        with pytest.raises(DamageError):
            Catalog(str(tmp_path / "catalog.db"))
        catalog.set_member(is_member=False)
    assert format_of(tmp_path) == 3


def test_first_user_makes_the_catalog_unreadable_for_other_local_users(tmp_path):
    with Broker(tmp_path) as broker, SecureClient(broker.port) as client:
        (tmp_path / "catalog.db").chmod(0o664)
        client.create_topic()
        assert (tmp_path / "catalog.db").stat().st_mode & 0o777 == 0o664
        client.add_users("carol")
        assert (tmp_path / "catalog.db").stat().st_mode & 0o777 == 0o660


@pytest.mark.parametrize(("has_logins", "mode"), [(True, 0o770), (False, 0o775)])
def test_existing_directory_is_closed_to_other_local_users_only_with_logins(tmp_path, has_logins, mode):
    with Broker(tmp_path) as broker:
        broker.produce("payroll", "5000")
    tmp_path.chmod(0o775)

    with Broker(tmp_path, security=has_logins or None):
        assert tmp_path.stat().st_mode & 0o777 == mode


def test_corrupt_users_stop_the_start(tmp_path):
    with closing(Catalog(str(tmp_path / "catalog.db"))) as catalog:
        catalog.put("security", '{"users": 1}')

    with pytest.raises(DamageError):
        acl_broker(tmp_path).start()


def test_stored_directory_of_format_3_opens_and_warns_if_its_acls_are_off(tmp_path, caplog):
    with tarfile.open(ARCHIVES / "catalog_3.tar.gz") as archive:
        (tmp_path / "catalog.db").write_bytes(archive.extractfile("catalog.db").read())

    with acl_broker(tmp_path) as broker, connected(broker) as admin:
        assert admin.acls() == [acl("alice", "READ", "TOPIC", "orders", prefixed=True)]
    with Broker(tmp_path):
        assert "NOT ENFORCED" in caplog.text
        assert "users are NOT USED" in caplog.text
