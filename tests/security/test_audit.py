"""The audit log, and the metrics for failed logins and denials."""

import base64
import json
from datetime import datetime

import pytest

from exactlog.broker.security import audit
from exactlog.broker.security.changes import CHANGES
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.core.protocol.messages.create_topics import CreatableTopic, CreateTopicsRequest
from exactlog.core.protocol.messages.delete_groups import DeleteGroupsRequest
from exactlog.core.protocol.messages.list_groups import ListGroupsRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataRequestTopic
from exactlog.core.security.acls import AclFilter
from exactlog.testing import Broker, Security
from tests.http.support import Http, commit_offset, transact
from tests.security.permissions import request_of
from tests.security.support import QUICK, USERS, SecureClient, acl, connected
from tests.support.valid_requests import prepare
from tests.support.waiting import wait_until


@pytest.fixture
def file(tmp_path):
    return tmp_path / "audit.jsonl"


@pytest.fixture
def broker(file):
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    with Broker(config=QUICK | {"audit.log.file": str(file)}, security=security, http=True) as running:
        yield running


@pytest.fixture
def open_broker(file):
    with Broker(config=QUICK | {"audit.log.file": str(file)}, http=True) as running:
        yield running


def events(file, kind, *fields):
    lines = [json.loads(line) for line in file.read_text().splitlines()]
    return [tuple(map(line.get, fields)) if fields else line for line in lines if line["event"] == kind]


def basic(user, password=None):
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password or USERS[user]}".encode()).decode()}


def describe(client, topic):
    return client.ask(MetadataRequest(topics=(MetadataRequestTopic(name=topic),), allow_auto_topic_creation=True), 12)


def test_logins_over_kafka_and_http_are_logged_without_secrets(broker, file):
    http = Http(broker.http_url)
    with connected(broker, "alice"), SecureClient(broker.port) as client:
        client.try_login("bob", "wrong-s3cret", "PLAIN")
    http.get("topics", basic("alice") | {"X-Forwarded-For": "192.0.2.7"})
    http.get("topics", basic("misplaced-s3cret", "bob"))
    http.get("topics")  # a browser's first request is not a failed login

    assert events(file, "login", "principal", "listener", "mechanism", "forwarded_for") == [
        ("User:alice", "SASL_PLAINTEXT", "SCRAM-SHA-256", None),
        ("User:alice", "HTTP", "Basic", "192.0.2.7"),
    ]
    assert events(file, "login-failed", "principal", "listener", "host") == [
        ("User:bob", "SASL_PLAINTEXT", "127.0.0.1"),
        (None, "HTTP", "127.0.0.1"),
    ]
    assert broker.metrics()["exactlog_failed_logins_total"] == 2
    assert datetime.fromisoformat(events(file, "login")[0]["time"]).tzname() == "UTC"
    assert "s3cret" not in file.read_text()


def test_certificate_login_is_logged(file):
    security = Security(USERS, protocol="SSL")
    with Broker(config=QUICK | {"audit.log.file": str(file)}, security=security) as broker:
        with SecureClient(broker.port, security.ssl_context("bob")) as client:
            client.metadata()
        ((principal, mechanism),) = events(file, "login", "principal", "mechanism")
    assert ("CN=bob" in principal, mechanism) == (True, "certificate")


def test_denials_are_logged_but_filtered_listings_are_not(broker, file):
    http = Http(broker.http_url)
    with connected(broker) as admin, connected(broker, "alice") as alice:
        topic = admin.create_topic()
        prepare(admin, topic)
        assert (alice.metadata().topics, alice.ask(ListGroupsRequest(), 4).groups) == ((), ())
        assert [http.get(path, basic("alice")).status for path in ("topics", "groups", "transactions", "/")] == [
            200
        ] * 4
        describe(alice, "pay\nroll")
    denied = http.get(f"topics/{topic.name}/records", basic("alice"))

    assert events(file, "denied", "principal", "listener", "operation", "resource_type", "resource") == [
        ("User:alice", "SASL_PLAINTEXT", "describe", "topic", "pay\nroll"),
        ("User:alice", "HTTP", "read", "topic", topic.name),
    ]
    assert broker.metrics()["exactlog_denials_total"] == 2
    assert f"--principal User:alice --operation read --topic {topic.name}`" in denied.json["hint"]


def test_changes_of_users_and_acls_name_the_administrator(broker, file):
    with connected(broker) as admin, connected(broker, "alice") as alice:
        admin.add_users("carol")
        admin.add_acls(acl("carol", "READ", "TOPIC", "orders"))
        admin.delete_acls(AclFilter(principal="User:carol"))
        alice.try_acls(acl("alice", "ALL", "CLUSTER"))

    changes = events(file, "change")
    assert [(each["principal"], each["action"], each["result"]) for each in changes] == [
        ("User:admin", action, "ok") for action in ("set-password", "add-acl", "delete-acl")
    ]
    assert changes[0]["user"] == "carol"
    assert changes[1]["acl"] == changes[2]["acl"]
    assert list(changes[1]["acl"].values()) == ["User:carol", "allow", "read", "topic", "orders", "literal", "*"]
    assert events(file, "denied", "principal", "operation") == [("User:alice", "alter")]


def test_every_change_over_http_is_logged_and_writes_are_not(open_broker, file):
    http = Http(open_broker.http_url)
    for _ in range(2):
        http.post("topics", {"name": "orders", "config": {"retention.ms": 9000}})
    http.request("PATCH", "topics/orders", {"partitions": 2, "config": {"retention.ms": 5000}})
    http.append("orders", "a")
    transact(open_broker, "stuck", "orders", "b", end=None)
    http.post("transactions/stuck:abort")
    http.request("PUT", "groups/billing/offsets", {"offsets": [{"topic": "orders", "partition": 0, "offset": 1}]})
    http.request("DELETE", "groups/billing")
    http.request("DELETE", "topics/orders")

    assert events(file, "change", "action", "resource", "result") == [
        ("create-topic", "orders", "ok"),
        ("create-topic", "orders", "TOPIC_ALREADY_EXISTS"),
        ("alter-config", "orders", "ok"),
        ("add-partitions", "orders", "ok"),
        ("abort-transaction", "stuck", "ok"),
        ("set-offsets", "billing", "ok"),
        ("delete-group", "billing", "ok"),
        ("delete-topic", "orders", "ok"),
    ]
    changes = events(file, "change")
    assert (changes[2]["set"], changes[5]["offsets"]) == ({"retention.ms": "5000"}, {"0": 1})
    assert {each["listener"] for each in changes} == {"HTTP"}


def test_offsets_of_an_http_transaction_are_logged_unless_a_worker_advances(open_broker, file):
    http = Http(open_broker.http_url)
    http.post("topics", {"name": "orders"})
    http.append("orders", "a", "b", "c")
    for move in ({"offset": 2, "expected_offset": None}, {"offset": 1, "expected_offset": 2}, {"offset": 3}):
        assert http.run({"offsets": [{"group": "billing", "topic": "orders", "partition": 0} | move]}).status == 201

    assert events(file, "change", "resource", "offsets")[1:] == [("billing", {"0": 1}), ("billing", {"0": 3})]


def test_every_administrative_api_is_logged(broker, file):
    with connected(broker) as admin:
        for api_key in set(CHANGES) - {ApiKey.INIT_PRODUCER_ID, ApiKey.DELETE_ACLS}:  # these change nothing here
            topic = admin.create_topic()
            prepare(admin, topic)
            before = len(events(file, "change"))
            request, version = request_of(api_key, topic)
            admin.ask(request, version)

            results = [result for (result,) in events(file, "change", "result")[before:]]
            assert (bool(results), "unknown" in results) == (True, False), request


def test_automatic_creation_is_logged_and_a_validation_is_not(open_broker, file):
    with SecureClient(open_broker.port) as client:
        checked = CreatableTopic(name="checked", num_partitions=1, replication_factor=1)
        client.ask(CreateTopicsRequest(topics=(checked,), validate_only=True, timeout_ms=9000), 7)
        describe(client, "implicit")

    assert events(file, "change", "resource", "automatic") == [("implicit", True)]


def test_change_is_logged_although_its_client_disconnects(open_broker, file):
    open_broker.create_topic("orders")
    commit_offset(open_broker, "billing", "orders", 0)
    with SecureClient(open_broker.port) as client:
        client.send(DeleteGroupsRequest(groups_names=("billing",)), 2)

    wait_until(lambda: ("delete-group", "billing") in events(file, "change", "action", "resource"))


def test_flood_is_counted_and_does_not_hide_other_clients(broker, file, monkeypatch):
    monkeypatch.setattr(audit, "VARIANTS_MAX", 2)
    with connected(broker, "alice") as alice, connected(broker, "bob") as bob:
        for topic in ("a", "a", "a", "b", "c", "d", "e"):
            describe(alice, topic)
        describe(bob, "f")
    broker.stop()

    assert events(file, "denied", "principal", "resource", "count") == [
        ("User:alice", "a", None),
        ("User:alice", "b", None),
        ("User:bob", "f", None),
        ("User:alice", "a", 2),
        ("User:alice", None, 3),
    ]


def test_file_can_be_rotated_and_a_failed_write_is_reported(open_broker, file, caplog):
    http = Http(open_broker.http_url)
    file.rename(file.with_suffix(".1"))
    http.post("topics", {"name": "first"})
    assert events(file, "change", "resource") == [("first",)]
    file.unlink()
    file.mkdir()

    assert http.post("topics", {"name": "second"}).status == 201
    assert open_broker.metrics()["exactlog_audit_lines_lost_total"] == 1
    assert '"resource":"second"' in caplog.text


def test_unwritable_file_fails_the_start(tmp_path):
    with pytest.raises(ConfigError, match=r"audit\.log\.file"):
        Broker(config=QUICK | {"audit.log.file": str(tmp_path / "missing" / "audit.jsonl")}).start()
