"""Every test runs on a single node, and through a follower, which must pass on the client's identity."""

import json
from itertools import count
from typing import NamedTuple

import pytest

from exactlog.testing import Broker, Cluster, Security
from tests.cluster.support import FAST
from tests.registry.support import Api, body, record, reference
from tests.security.support import PASSWORD, USERS, acl, logged_in
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("registry-security")]

_numbers = count()


class Secured(NamedTuple):
    url: str
    port: int
    audit_file: object

    @property
    def admin(self):
        return Api(self.url, f"admin:{USERS['admin']}")

    def user(self, *needs):
        """Return a client that has only these operations, each on a topic or with None on the cluster."""
        name = f"user-{next(_numbers)}"
        with logged_in(self.port, "admin") as client:
            client.add_acls(
                *(acl(name, operation, "TOPIC" if on else "CLUSTER", on or "kafka-cluster") for operation, on in needs)
            )
            client.add_users(name)
        api = Api(self.url, f"{name}:{PASSWORD}")
        wait_until(lambda: api("GET", "/mode").status == 200)
        return api


@pytest.fixture(scope="module", params=["single", "follower"])
def secured(request, tmp_path_factory):
    audit_file = tmp_path_factory.mktemp("audit") / "audit.jsonl"
    config = {"audit.log.file": str(audit_file), "connection.failed.authentication.delay.ms": 0}
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=True)
    if request.param == "single":
        with Broker(registry=True, config=config, security=security) as broker:
            yield Secured(broker.registry_url, broker.port, audit_file)
    else:
        config |= FAST | {"schema.registry.enable": True, "cluster.timeout.ms": 10_000}
        with Cluster(2, config=config, http=True, security=security) as cluster:
            port = int(cluster.address(cluster.leader).rpartition(":")[2])
            yield Secured(cluster.http_url(3 - cluster.leader), port, audit_file)


def test_request_without_a_valid_login_is_rejected(secured):
    assert [Api(secured.url, login)("GET", "/subjects").error for login in (None, "admin:wrong")] == [40101, 40101]


@pytest.mark.parametrize(
    ("method", "path", "content", "operation", "weaker"),
    [
        ("GET", "/schemas/ids/{id}", None, "DESCRIBE", None),
        ("GET", "/schemas/guids/{guid}", None, "DESCRIBE", None),
        ("GET", "/schemas/ids/{id}/schema", None, "DESCRIBE", None),
        ("GET", "/schemas/ids/{id}/versions", None, "DESCRIBE", None),
        ("GET", "/subjects/{subject}/versions", None, "DESCRIBE", None),
        ("GET", "/subjects/{subject}/versions/latest", None, "DESCRIBE", None),
        ("GET", "/config/{subject}?defaultToGlobal=true", None, "DESCRIBE", None),
        ("GET", "/mode/{subject}?defaultToGlobal=true", None, "DESCRIBE", None),
        ("POST", "/subjects/{subject}", "schema", "DESCRIBE", None),
        ("POST", "/compatibility/subjects/{subject}/versions", "schema", "DESCRIBE", None),
        ("POST", "/subjects/{subject}/versions", "schema", "WRITE", "READ"),
        ("DELETE", "/subjects/{subject}", None, "DELETE", "WRITE"),
        ("DELETE", "/subjects/{subject}/versions/1", None, "DELETE", "WRITE"),
        ("PUT", "/config/{subject}", {"compatibility": "NONE"}, "ALTER_CONFIGS", "WRITE"),
        ("PUT", "/mode/{subject}", {"mode": "READONLY"}, "ALTER_CONFIGS", "WRITE"),
    ],
)
def test_route_needs_its_operation_on_the_subjects_topic(secured, name, *, method, path, content, operation, weaker):
    path = path.format(**secured.admin.try_register(f"{name}-value", record(name)).json)
    content = body(record(name)) if content == "schema" else content

    denied = secured.user(("ALL", "other"), *([(weaker, name)] if weaker else []))(method, path, content)

    assert (denied.error, "exactlog acl add" in denied.message) == (40301, True)
    assert secured.user((operation, name))(method, path, content).status == 200


def test_global_settings_and_imports_need_the_cluster(secured, name):
    owner = secured.user(("ALL", name))
    assert owner("PUT", f"/mode/{name}-value", {"mode": "IMPORT"}).status == 200

    assert owner.try_register(f"{name}-value", record(name), id=5_000).error == 40301
    assert owner("POST", "/schemas/last-id").error == 40301
    for method in ("PUT", "DELETE"):
        assert [owner(method, path, {}).error for path in ("/config", "/mode")] == [40301, 40301]
    assert secured.user(("ALTER_CONFIGS", None))("PUT", "/config", {"compatibility": "BACKWARD"}).status == 200


def test_consumer_reads_the_references_of_its_topic_and_nothing_else(secured, name):
    admin, shared, hidden = secured.admin, f"shared{name}", f"hidden{name}"
    admin.register(shared, record("Address"))
    admin.register(shared, record("Address", "later"))
    admin.register(hidden, record("Secret"))
    schema_id = admin.register(f"{name}-value", record(name, to="Address"), references=[reference("Address", shared)])
    admin.register(f"{hidden}-key", record(name, to="Address"), references=[reference("Address", shared)])

    consumer, producer = secured.user(("READ", name)), secured.user(("WRITE", name))

    denied = consumer("GET", f"/schemas/ids/{admin.register(hidden, record('Secret'))}")
    assert (denied.error, "hidden" in denied.text) == (40301, False)
    assert consumer.get(f"/subjects/{shared}/versions/1")["version"] == 1
    assert consumer("GET", f"/subjects/{shared}/versions/2").error == 40301
    assert consumer.get("/subjects") == consumer.get(f"/schemas/ids/{schema_id}/subjects") == [f"{name}-value"]
    assert [each["id"] for each in consumer.get("/schemas")] == [schema_id]
    assert producer.try_register(f"{name}-key", '"Secret"', references=[reference("Secret", hidden)]).error == 40301


def test_console_shows_only_the_subjects_that_the_user_may_describe(secured, name):
    for subject in (f"{name}-value", f"hidden{name}"):
        secured.admin.register(subject, record(name))
    user = secured.user(("DESCRIBE", name))

    listed, hidden = user("GET", "/registry"), user("GET", f"/registry/subject?id=hidden{name}")

    if listed.status != 307:  # a follower sends a browser to the leader
        assert (f"{name}-value" in listed.text, "hidden" + name in listed.text, hidden.status) == (True, False, 403)


def test_changes_are_in_the_audit_log_with_their_user(secured, name):
    admin = secured.admin
    schema_id, _ = (admin.register(name, record(name)) for _ in range(2))
    admin.try_register(name, record(name, a="int"))
    admin("PUT", f"/config/{name}", {"compatibility": "FULL"})
    admin("DELETE", f"/subjects/{name}")

    lines = [
        each for each in map(json.loads, secured.audit_file.read_text().splitlines()) if each.get("resource") == name
    ]

    assert {(each["principal"], each["host"], each["resource_type"]) for each in lines} == {
        ("User:admin", "127.0.0.1", "subject")
    }
    assert [(each["action"], each["result"]) for each in lines] == [
        ("register-schema", "ok"),
        ("register-schema", "INCOMPATIBLE"),
        ("set-compatibility", "ok"),
        ("delete-schema", "ok"),
    ]
    assert (lines[0]["id"], lines[2]["compatibility"], lines[3]["versions"]) == (schema_id, "FULL", [1])
