"""HTTP and the console use the broker's users, ACLs and TLS. Every route needs a row in `NEEDS`."""

import base64
import json
import logging
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPSConnection
from itertools import count

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.security.acls import AclFilter
from exactlog.core.security.credentials import Credential
from exactlog.http.application import ROUTES
from exactlog.testing import Broker, Security
from tests.http.support import TIMEOUT_S, Http
from tests.registry.support import SCHEMA_PAGES
from tests.security.permissions import CLUSTER, GROUP, HIDDEN, ID, TOPIC
from tests.security.support import PASSWORD, QUICK, USERS, SecureClient, acl, connected
from tests.support.job_queues import JobQueue
from tests.support.long_turn import long_turn
from tests.support.raw_client import batch_of
from tests.support.raw_consumers import join
from tests.support.raw_groups import commit
from tests.support.valid_requests import prepare
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("security-http")

PARTITION = "/api/v1/topics/{topic}/partitions/{partition}"
RECORDS = {"records": [{"value": "a"}]}
READ, WRITE, DESCRIBE = [("READ", TOPIC)], [("WRITE", TOPIC)], [("DESCRIBE", TOPIC)]
LISTS = {kind: [("DESCRIBE", kind, HIDDEN)] for kind in (TOPIC, GROUP, ID)}
NAME = re.compile(rb"topic-[0-9a-f]{12}")  # of every topic, group and transactional id here
PROBES = {"GET /livez", "GET /readyz"}

NEEDS = {
    f"POST {PARTITION}/batch": (WRITE, RECORDS),
    "POST /api/v1/topics/{topic}/records": (WRITE, RECORDS),
    "POST /api/v1/transactions:run": (
        [*WRITE, *READ, ("WRITE", ID), ("READ", GROUP)],
        {
            "records": [{"topic": "NAME"}],
            "offsets": [{"group": "NAME-new", "topic": "NAME", "partition": 0, "offset": 0}],
        },
    ),
    "GET /api/v1/topics/{topic}/records": (READ, None),
    f"GET {PARTITION}/records": (READ, None),
    f"GET {PARTITION}/stream": (READ, None),
    f"GET {PARTITION}/versions": (READ, None),
    f"GET {PARTITION}/versions/{{version}}": (READ, None),
    "GET /api/v1/topics": (LISTS[TOPIC], None),
    "POST /api/v1/topics": ([("CREATE", TOPIC), *DESCRIBE], {"name": "NAME-new"}),
    "GET /api/v1/topics/{topic}": (DESCRIBE, None),
    "PATCH /api/v1/topics/{topic}": ([*DESCRIBE, ("ALTER_CONFIGS", TOPIC)], {"config": {"retention.ms": 5000}}),
    "DELETE /api/v1/topics/{topic}": ([("DELETE", TOPIC)], None),
    "GET /api/v1/transactions": (LISTS[ID], None),
    "POST /api/v1/transactions/{id:path}:abort": ([("WRITE", ID)], None),
    "GET /api/v1/transactions/{id:path}": ([("DESCRIBE", ID)], None),
    "GET /api/v1/groups": (LISTS[GROUP], None),
    "GET /api/v1/groups/{group:path}": ([("DESCRIBE", GROUP)], None),
    "PUT /api/v1/groups/{group:path}/offsets": (
        [*READ, ("READ", GROUP)],
        {"offsets": [{"topic": "NAME", "offset": "end"}]},
    ),
    "DELETE /api/v1/groups/{group:path}": ([("DELETE", GROUP)], None),
    "GET /api/v1/cluster": ([], None),
    "GET /metrics": ([("DESCRIBE", CLUSTER), *LISTS[TOPIC]], None),
    "GET /livez": ([], None),
    "GET /readyz": ([], None),
    "GET /openapi.json": ([], None),
    "GET /": (LISTS[ID], None),
    "GET /topics": (LISTS[TOPIC], None),
    "POST /topics": ([("CREATE", TOPIC), *DESCRIBE], "name=NAME-new&partitions=1"),
    "GET /topics/{topic}": (READ, None),
    "POST /topics/{topic}": (WRITE, "partition=0&value=a"),
    "GET /topics/{topic}/versions": (READ, None),
    "GET /topics/{topic}/details": (DESCRIBE, None),
    "GET /topics/{topic}/record": (READ, None),
    "GET /topics/{topic}/download": (READ, None),
    "GET /topics/{topic}/key": (READ, None),
    "GET /topics/{topic}/resend": ([*READ, *WRITE], None),
    "POST /topics/{topic}/resend": ([*READ, *WRITE], "value=b"),
    "GET /topics/{topic}/tombstone": ([*READ, *WRITE], None),
    "POST /topics/{topic}/tombstone": ([*READ, *WRITE], None),
    "GET /topics/{topic}/consumers": (DESCRIBE, None),
    "GET /topics/{topic}/setting": ([*DESCRIBE, ("DESCRIBE_CONFIGS", TOPIC)], None),
    "POST /topics/{topic}/setting": ([*DESCRIBE, ("ALTER_CONFIGS", TOPIC)], "value=5000"),
    "GET /topics/{topic}/grow": (DESCRIBE, None),
    "POST /topics/{topic}/grow": ([("ALTER", TOPIC)], "partitions=9"),
    "GET /topics/{topic}/delete": (DESCRIBE, None),
    "POST /topics/{topic}/delete": ([("DELETE", TOPIC)], "name=NAME&topic_id=TOPIC_ID"),
    "GET /transactions": (LISTS[ID], None),
    "GET /transaction": ([("DESCRIBE", ID)], None),
    "GET /transaction/abort": ([("DESCRIBE", ID)], None),
    "POST /transaction/abort": ([("WRITE", ID)], "started_at=STARTED"),
    "GET /groups": (LISTS[GROUP], None),
    "GET /group": ([("DESCRIBE", GROUP)], None),
    "GET /group/reset": ([("DESCRIBE", GROUP), *DESCRIBE], None),
    "POST /group/reset": ([*READ, ("READ", GROUP)], 'offsets=[{"topic":"NAME","offset":0}]'),
    "GET /group/delete": ([("DESCRIBE", GROUP)], None),
    "POST /group/delete": ([("DELETE", GROUP)], None),
    "GET /group/letters": ([("DESCRIBE", GROUP)], None),
    "GET /group/redrive": ([*READ, ("DESCRIBE", GROUP), ("DESCRIBE_CONFIGS", GROUP)], None),
    "POST /group/redrive": ([*READ, *WRITE, ("READ", GROUP), ("DESCRIBE_CONFIGS", GROUP), ("WRITE", ID)], None),
    "GET /access": ([("DESCRIBE", CLUSTER)], None),
    "GET /cluster": ([("DESCRIBE", CLUSTER)], None),
    "GET /static/{name}": ([], None),
    "GET /registry": ([], None),  # tests/registry/test_security.py has the subjects' permissions
}
"""For each route, its permissions and a valid body. Without a permission the status is 403, unless it is `HIDDEN`."""

QUERIES = {
    "GET /topics/{topic}/record": "partition=0&offset=0",
    "GET /topics/{topic}/key": "partition=0&offset=0",
    "GET /topics/{topic}/download": "partition=0&offset=0",
    "GET /topics/{topic}/setting": "key=retention.ms",
    "POST /topics/{topic}/setting": "key=retention.ms",
    "GET /group/reset": "id=NAME-offsets&topic=NAME&to=end",
    "POST /group/reset": "id=NAME-offsets",
    "POST /group/delete": "id=NAME-offsets",
    "GET /group/letters": "id=NAME-offsets",
    "GET /group/redrive": "id=NAME-workers",
    "POST /group/redrive": "id=NAME-workers",
    **{route: "partition=0&offset=0" for route in NEEDS if route.endswith(("/resend", "/tombstone"))},
}

_numbers = count()


class Https(Http):
    """An HTTPS client with a user's password, or with the certificate in its context."""

    def __init__(self, broker, user=None, password=None, context=None):
        super().__init__(broker.http_url)
        self._context = context or broker.security.ssl_context()
        pair = f"{user}:{password or USERS.get(user, PASSWORD)}"
        self._headers = {"Authorization": f"Basic {base64.b64encode(pair.encode()).decode()}"} if user else {}

    @contextmanager
    def open(self, method, path, body=None, headers=None):
        content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
        with closing(HTTPSConnection(*self.address, timeout=TIMEOUT_S, context=self._context)) as connection:
            connection.request(
                method, path if path[0] == "/" else f"/api/v1/{path}", content, self._headers | (headers or {})
            )
            with connection.getresponse() as response:
                yield response


@pytest.fixture(scope="module")
def broker():
    with Broker(
        http=True, config=QUICK | {"http.token": "token-s3cret"}, security=Security(USERS, acls=True)
    ) as running:
        yield running


@pytest.fixture(scope="module")
def admin(broker):
    with connected(broker) as client:
        yield client


@pytest.fixture
def user_with(admin):
    def create(*needs):
        name = f"user-{next(_numbers)}"
        admin.add_users(name)
        admin.add_acls(*(acl(name, *need) for need in needs))
        return name

    return create


def call(http, route, topic, started=0):
    """Send the route's valid request for the topic and its group and transactional id. Return status and content."""
    method, path = route.split()
    name, body = topic.name, NEEDS[route][1]
    text = (
        (json.dumps(body) if isinstance(body, dict) else body or "")
        .replace("NAME", name)
        .replace("STARTED", str(started))
        .replace("TOPIC_ID", str(topic.topic_id))
    )
    query = "?" + QUERIES.get(route, "id=NAME" if re.match(r"/(transaction|group)\b", path) else "").replace(
        "NAME", name
    )
    group = name if method == "GET" else f"{name}-offsets"  # only a group without members can be changed
    path = path.replace(":path", "").format(topic=name, id=name, group=group, partition=0, version=0, name="icon.svg")
    with http.open(method, path + query, text.encode() or None) as response:
        return response.status, b"" if path.endswith("/stream") else response.read()


def test_every_route_has_a_row():
    assert {f"{method} {path}" for method, path, _ in ROUTES} == {*NEEDS, *SCHEMA_PAGES}


@pytest.mark.sample(8)
@pytest.mark.parametrize("route", NEEDS)
def test_route_needs_a_password_and_exactly_its_permissions(broker, admin, user_with, route):
    needs, topic = NEEDS[route][0], admin.create_topic()
    prepare(admin, topic)
    if "offset=0" in QUERIES.get(route, ""):
        admin.produce(topic, build_batch([NewRecord(b"a", b"key", timestamp_ms=1)]))
    if route.endswith("/redrive"):
        JobQueue(broker, admin, topic=topic).fail(b"job")
    started = Https(broker, "admin").get(f"transactions/{topic.name}").json["started_at"] if "abort" in route else 0

    assert call(Https(broker), route, topic)[0] == (200 if route in PROBES else 401)
    for missing in needs:
        user = user_with(*(need[:2] for need in needs if need != missing))
        status, content = call(Https(broker, user), route, topic, started)
        assert (status, NAME.search(content)) == (200, None) if HIDDEN in missing else status == 403, missing
    status, content = call(Https(broker, user_with(*(need[:2] for need in needs))), route, topic, started)
    assert status in {200, 201, 204, 303}, content
    assert NAME.search(content) or not any(HIDDEN in need for need in needs)


def test_wrong_password_and_unknown_user_get_the_same_response(broker):
    replies = [Https(broker, user, "wrong").get("topics") for user in ("alice", "nobody")]

    assert [reply.problem for reply in replies] == [(401, "not-allowed")] * 2
    assert replies[0].body == replies[1].body


def test_token_is_the_anonymous_user(broker):
    headers = {"Authorization": "Bearer token-s3cret"}

    assert [Https(broker).get(path, headers).status for path in ("cluster", "/metrics")] == [200, 403]


def test_password_is_hashed_once(broker, user_with, monkeypatch):
    http, matches, calls = Https(broker, user_with()), Credential.matches, []
    monkeypatch.setattr(Credential, "matches", lambda *arguments: calls.append(1) or matches(*arguments))

    assert [http.get("cluster").status for _ in range(3)] == [200] * 3
    assert len(calls) == 1


@pytest.mark.parametrize("denied", [0, 1], ids=["first request", "second request"])
def test_user_who_is_denied_while_appends_wait_for_their_batch_fails_alone(broker, admin, user_with, denied):
    topic, users, replies = admin.create_topic(), [user_with(*WRITE), user_with(*WRITE)], []

    with ThreadPoolExecutor() as pool, long_turn(2) as arrived:
        for user in users:
            replies.append(pool.submit(Https(broker, user).post, f"topics/{topic.name}/records", RECORDS))
            wait_until(lambda: len(arrived) == len(replies))
        admin.add_acls(acl(users[denied], "WRITE", TOPIC, deny=True))

    assert replies.pop(denied).result().status == 403
    assert replies[0].result().json["records"][0]["offset"] == 0
    assert admin.list_offset(topic, -1).offset == 1


def test_denied_reset_in_a_transaction_has_the_kafka_error_and_the_outcome(broker, admin, user_with):
    http = Https(broker, user_with(*READ, *WRITE, ("WRITE", ID)))

    status, content = call(http, "POST /api/v1/transactions:run", admin.create_topic())

    problem = json.loads(content)
    assert (status, problem["kafka_error"]) == (403, ErrorCode.GROUP_AUTHORIZATION_FAILED)
    assert problem["hint"].startswith("Nothing was committed.")


def test_groups_and_transactions_show_no_topic_that_the_user_may_not_describe(broker, admin, user_with):
    topic = admin.create_topic()
    prepare(admin, topic)
    http = Https(broker, user_with(("DESCRIBE", GROUP), ("DESCRIBE", ID)))

    assert http.get(f"groups/{topic.name}-offsets").json["offsets"] == []
    assert http.get(f"transactions/{topic.name}").json["partitions"] == []


@pytest.mark.parametrize(
    ("visible", "expected"),
    [((TOPIC,), set()), ((GROUP,), {"members"}), ((GROUP, TOPIC), {"members", "current_offset", "lag", "lag_sum"})],
)
def test_scrape_has_only_the_groups_and_offsets_that_the_user_may_describe(broker, admin, user_with, visible, expected):
    topic = admin.create_topic()
    commit(admin, f"{topic.name}-idle", topic, 0)
    join(admin, f"{topic.name}-working", topic.name)
    http = Https(broker, user_with(*(("DESCRIBE", each) for each in (CLUSTER, *visible))))

    text = http.get("/metrics").body.decode()

    assert set(re.findall(rf'kafka_consumergroup_(\w+).consumergroup="{topic.name}-idle"', text)) == expected
    assert (f"{topic.name}-working" in text) == (visible == (GROUP, TOPIC))


@pytest.mark.parametrize(("revoked", "status"), [("acl", 403), ("user", 401)])
def test_open_stream_and_long_poll_end_when_access_is_revoked(broker, admin, user_with, revoked, status):
    topic, user = admin.create_topic(), user_with(("READ", TOPIC))
    http = Https(broker, user)
    with http.open("GET", f"topics/{topic.name}/partitions/0/stream") as stream, ThreadPoolExecutor(1) as pool:
        poll = pool.submit(http.read, topic.name, "wait=60")
        wait_until(lambda: broker.metrics()["exactlog_http_streams"] == 2)
        admin.delete_acls(AclFilter(principal=f"User:{user}")) if revoked == "acl" else admin.delete_user(user)
        admin.produce(topic, batch_of(b"confidential"))

        content = stream.read()
        assert poll.result().status == status
    assert b"confidential" not in content
    assert b'"status":%d' % status in content


def test_each_user_has_its_own_idempotency_keys(broker, admin, user_with):
    topic = admin.create_topic()
    needs = [("WRITE", TOPIC, topic.name), ("WRITE", TOPIC, "__http_idempotency_keys"), ("WRITE", ID)]
    first, second = (Https(broker, user_with(*needs)) for _ in range(2))

    replies = [http.run({"records": [{"topic": topic.name}]}, key="same") for http in (first, second, first)]

    assert [(reply.status, reply.json["replayed"]) for reply in replies] == [(201, False), (201, False), (201, True)]


def test_hint_of_a_denial_names_the_user_and_the_acl(broker, admin, user_with):
    topic, user = admin.create_topic(), user_with(("WRITE", TOPIC))
    http = Https(broker, user)

    replies = [http.run({"records": [{"topic": topic.name}]}), http.post("topics", {"name": "wanted"})]

    assert [reply.json["hint"].split("`")[1].removeprefix("exactlog acl add --principal ") for reply in replies] == [
        f"User:{user} --operation write --transactional-id exactlog-http- --prefixed",
        f"User:{user} --operation create --topic wanted",
    ]


def test_one_of_two_users_from_the_same_offset_commits(broker, admin, user_with):
    topic = admin.create_topic()
    needs = [("WRITE", TOPIC), ("READ", TOPIC), ("WRITE", ID), ("READ", GROUP)]
    offset = {"group": topic.name, "topic": topic.name, "partition": 0, "offset": 0, "expected_offset": None}
    step = {"records": [{"topic": topic.name, "value": "out"}], "offsets": [offset]}
    first, second = (Https(broker, user_with(*needs)) for _ in range(2))

    replies = [http.run(step) for http in (first, second)]

    assert [(reply.status, reply.json.get("current_offset")) for reply in replies] == [(201, None), (409, 0)]
    assert second.values(topic.name) == ["out"]


def test_client_certificate_identifies_an_http_client():
    security = Security(USERS, protocol="SSL", acls=True)
    with Broker(http=True, config=QUICK, security=security) as broker:
        clients = [Https(broker, context=security.ssl_context(user)) for user in ("admin", "bob", None)]

        assert [http.post("topics", {"name": "made"}).status for http in clients] == [201, 403, 401]
        assert clients[2].get("/readyz").status == 200
        assert clients[0].append("made", "x" * 500_000).status == 201
        assert clients[0].values("made") == ["x" * 500_000]


def test_denials_are_logged_and_an_allowed_request_is_not(caplog):
    config = {"listeners": "PLAINTEXT://:0", "acl.enabled": True, "allow.everyone.if.no.acl.found": True}
    caplog.set_level(logging.INFO, "exactlog.broker.security.audit")
    with Broker(config=config, http=True) as broker, SecureClient(broker.port) as client:
        http = Http(broker.http_url)
        http.post("topics", {"name": "payroll"})
        client.add_acls(acl("ANONYMOUS", "DELETE", "TOPIC", "payroll"), acl("other", "ALTER", "CLUSTER"))

        assert http.read("payroll").status == 403
        assert http.request("DELETE", "topics/payroll").status == 204

    assert re.findall(r"denied (READ|DELETE) on (\w+)", caplog.text) == [("READ", "TOPIC")]
