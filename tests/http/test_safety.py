"""Hosts, origins, tokens, permissions, invalid input and limits."""

import base64
import socket
import subprocess
import sys
import tracemalloc
from contextlib import closing
from http.client import HTTPConnection

import pytest

from exactlog.core.config.broker_configs import BrokerConfig, LayeredBrokerConfig, describe_broker_config
from exactlog.core.model.authorization import Operation, ResourceType
from exactlog.core.model.errors import ConfigError
from exactlog.http import application, exchange, limits, server
from exactlog.http.operations import reads
from exactlog.testing import Broker
from tests.http.support import TIMEOUT_S, Http, transact
from tests.support.denying_authorizer import DenyingAuthorizer, broker_with
from tests.support.waiting import wait_until


@pytest.mark.parametrize(
    "headers",
    [
        {"Host": "example.test"},
        {"Host": "localhost.example.test"},
        {"Host": "127.0.0.1.example.test:80", "Origin": "http://127.0.0.1.example.test:80"},
        {"Origin": "http://example.test"},
        {"Origin": "http://127.0.0.1:1"},
        {"Origin": "null"},
        {"Sec-Fetch-Site": "cross-site"},
    ],
)
def test_request_from_another_site_is_rejected(http, headers):
    assert http.post("topics", {"name": "driven"}, headers).problem == (403, "not-allowed")
    assert http.post("/topics", b"name=driven&partitions=1", headers).status == 403
    assert http.get("topics", headers).status == 403
    assert http.get("topics/driven").status == 404


def test_own_origin_local_names_and_links_are_accepted(http):
    link = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": "document"}
    for headers in ({"Origin": http.url}, {"Host": "localhost:80"}, {"Host": "[::1]:80"}, link):
        assert http.get("/", headers).status == 200


def test_address_other_than_loopback_needs_a_token():
    with pytest.raises(ConfigError, match=r"http\.token"):
        Broker(http=True, config={"http.host": "0.0.0.0", "in.memory": True}).start()  # fails before it listens


def test_token_is_required_except_by_probes():
    with Broker(http=True, config={"http.token": "s3cret", "in.memory": True}) as broker:
        http = Http(broker.http_url)
        basic = {"Authorization": "Basic " + base64.b64encode(b"anyone:s3cret").decode()}
        for wrong in ({}, {"Authorization": "Bearer s3cre"}, {"Authorization": "Basic é"}):
            assert [http.get(path, wrong).status for path in ("topics", "/", "/metrics", "/readyz")] == [401] * 3 + [
                200
            ]

        assert http.get("topics", {"Authorization": "Bearer s3cret", "Host": "broker.example.test"}).status == 200
        assert http.get("/", basic).status == 200
        assert http.get("/", basic | {"Origin": "http://example.test"}).status == 403


def test_describe_configs_hides_the_token():
    entries = describe_broker_config(LayeredBrokerConfig(started_with=BrokerConfig(http_token="s3cret")))

    assert [entry.name for entry in entries if entry.is_sensitive] == [
        "http.token",
        "ssl.key.password",
        "sasl.oauthbearer.jwks.endpoint.proxy",  # its URL can hold a password
        "cluster.etcd.password",
    ]
    assert "s3cret" not in repr(entries)


def test_authorizer_applies_to_reads_writes_and_transactions():
    authorizer = DenyingAuthorizer()
    with broker_with(authorizer, **{"http.port": 0}) as broker:
        http = Http(broker.http_url)
        broker.create_topic("t")
        authorizer.deny(Operation.READ, ResourceType.TOPIC)
        for path in ("records", "records?version=0", "stream", "versions"):
            assert http.get(f"topics/t/partitions/0/{path}").problem == (403, "not-allowed")
        assert http.get("/topics/t").status == 403
        authorizer.deny(Operation.WRITE, ResourceType.TRANSACTIONAL_ID)
        assert http.run({"records": [{"topic": "t"}]}).problem == (403, "not-allowed")
        assert http.append("t", "allowed").status == 201
        authorizer.deny(Operation.WRITE, ResourceType.TOPIC)
        assert http.append("t", "a").status == http.append("missing", "a").status == 403


def nested(depth):
    return b'{"records": [{"value": {"json": ' + b"[" * depth + b'"]\\"[["' + b"]" * depth + b"}}]}"


INVALID_BODIES = {
    "empty": b"",
    "no records": {"records": []},
    "misspelled condition": {"records": [{}], "expected_verison": 0},
    "negative version": {"records": [{}], "expected_version": -1},
    "number as value": {"records": [{"value": 1}]},
    "two encodings": {"records": [{"value": {"json": 1, "base64": ""}}]},
    "no encoding": {"records": [{"value": {}}]},
    "bad base64": {"records": [{"value": {"base64": "!"}}]},
    "not UTF-8": b'{"records": [{"value": {"json": "\xff"}}]}',
    "lone surrogate": b'{"records": [{"value": "\\ud800"}]}',
    "too many headers": {"records": [{"headers": [["", None]] * (limits.HEADERS_PER_REQUEST_MAX + 1)}]},
    "too many records": {"records": [{}] * (limits.RECORDS_PER_REQUEST_MAX + 1)},
    "too deep": nested(limits.JSON_DEPTH_MAX + 1),
    "far too deep": nested(200_000),
}


def test_invalid_bodies_are_rejected_and_write_nothing(http, topic):
    path = f"topics/{topic}/partitions/0/batch"

    problems = {name: http.post(path, body).problem for name, body in INVALID_BODIES.items()}

    assert problems == dict.fromkeys(INVALID_BODIES, (400, "usage"))
    assert http.post(path, {"records": [{}]}, {"Content-Type": "text/plain"}).status == 415
    assert http.append(topic, "x" * 2_000_000).status == 413
    assert http.values(topic) == []
    assert http.post(path, nested(limits.JSON_DEPTH_MAX)).status == 201
    assert http.post(path, {"records": [{}] * limits.RECORDS_PER_REQUEST_MAX}).status == 201


def test_invalid_queries_and_routes_are_rejected(http, topic):
    queries = [
        "from=-1",
        "from=end%0A",
        "limit=0",
        "wait=61",
        "isolation=x",
        "verison=1",
        "as_of=2026-13-01",
        "version=0&as_of=1",
        "from=%ff",
        "limit=1&limit=2",
    ]

    assert {query: http.read(topic, query).status for query in queries} == dict.fromkeys(queries, 400)
    assert http.read(topic, partition=1).problem == http.get("nothing").problem == (404, "not-found")
    assert http.request("PUT", "topics").headers["allow"] == "GET, POST"
    assert http.get("/static/..%2fpages.py").status == 404


def test_body_saved_on_windows_gives_the_same_record(http, topic):
    text = '{\r\n"records": [{"value": "Zoë"}]\r\n}\r\n'
    for encoding in ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be"):
        assert http.post(f"topics/{topic}/records", text.encode(encoding)).status == 201

    assert http.values(topic) == ["Zoë"] * 5


def test_error_for_a_bad_body_or_time_names_the_cause(http, topic):
    text = '{"records": [{"value": "Zoë"}]}'
    for body, cause in (
        (text.encode("cp1252"), "Windows-1252"),
        (text.encode("utf-16").replace(b"\0", b""), "UTF-16"),
        (b"\r\n", "empty"),
        (f"```json\n{text}\n```".encode(), "```json"),
        (b'{"records": [{"value": {"total": 3}}]}', '{"json": ...}'),
    ):
        reply = http.post(f"topics/{topic}/records", body)
        assert reply.problem == (400, "usage")
        assert cause in reply.json["detail"] + reply.json["hint"]

    in_seconds = http.read(topic, "as_of=1700000000")
    assert in_seconds.problem == (400, "usage")
    assert "as_of=1700000000 looks like seconds" in in_seconds.json["detail"]
    too_early = http.read(topic, "as_of=1700000000000")
    assert (too_early.problem, too_early.json["oldest_version"]) == ((410, "version-expired"), 0)
    assert "not created until" in too_early.json["detail"]


def test_request_that_offers_http2_keeps_its_body_and_its_connection(http, topic):
    offer = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAMAAABk"}
    body = b'{"records": [{"value": "a"}]}'
    with closing(HTTPConnection(*http.address, timeout=TIMEOUT_S)) as connection:
        for content in (body, iter([body[:9], body[9:]]), body + b" " * 200_000):  # the second is sent in chunks
            connection.request("POST", f"/api/v1/topics/{topic}/records", content, offer)
            with connection.getresponse() as response:
                assert response.status == 201, response.read()
                response.read()

    assert http.values(topic) == ["a"] * 3
    assert http.request("CONNECT", "topics").problem == http.request("NONSENSE", "topics").problem == (400, "usage")


def connect(http, request=b""):
    connection = socket.create_connection(http.address, TIMEOUT_S)
    connection.sendall(request)
    return connection


def test_oversized_requests_are_rejected_before_they_are_complete(http):
    head = b"POST /api/v1/topics HTTP/1.1\r\nHost: localhost\r\n"
    size = limits.BODY_BYTES_MAX + 1
    for request, status in (
        (head + b"Content-Length: %d\r\n\r\n" % size, b"413"),
        (head + b"Transfer-Encoding: chunked\r\n\r\n%x\r\n" % size + b" " * size, b"413"),
        (head + b"X: " + b"x" * limits.HEAD_BYTES_MAX, b"431"),
    ):
        with connect(http, request) as connection:
            assert connection.recv(12) == b"HTTP/1.1 " + status


def test_clients_that_stall_are_disconnected(http, monkeypatch):
    monkeypatch.setattr(server, "RECEIVE_TIMEOUT_S", 0.05)
    with connect(http, b"GET / HT") as connection:
        assert connection.recv(12) == b""
    monkeypatch.undo()
    monkeypatch.setattr(exchange, "RECEIVE_TIMEOUT_S", 0.05)
    with connect(http, b"POST /api/v1/topics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{") as connection:
        assert connection.recv(12) == b"HTTP/1.1 408"


def test_body_that_stalls_after_a_complete_request_on_its_connection_times_out(http, monkeypatch):
    monkeypatch.setattr(exchange, "RECEIVE_TIMEOUT_S", 0.05)
    complete = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n"
    stalled = b"POST /api/v1/topics HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9\r\n\r\n{"
    with connect(http, complete + stalled) as connection, connection.makefile("rb") as responses:
        assert b"HTTP/1.1 408" in responses.read()


@pytest.mark.parametrize(
    ("module", "limit"),
    [(reads, "STREAMS_MAX"), (application, "REQUESTS_IN_FLIGHT_MAX")],
    ids=["streams", "requests"],
)
def test_overload_is_503_until_a_client_leaves(broker, http, topic, monkeypatch, *, module, limit):
    monkeypatch.setattr(module, limit, 1)
    with http.open("GET", f"topics/{topic}/partitions/0/stream"):
        reply = http.read(topic, "wait=1ms")
        assert (reply.problem, reply.headers["retry-after"]) == ((503, "unavailable"), "1")
        assert http.get("/livez").status == 200

    wait_until(lambda: http.read(topic, "wait=1ms").status == 200)


def test_bodies_beyond_the_shared_budget_are_503_and_release_it(http, topic, monkeypatch):
    monkeypatch.setattr(exchange, "BODY_BYTES_IN_FLIGHT_MAX", 100)

    assert [http.append(topic, value).status for value in ("x" * 100, "x" * 50, "x" * 50)] == [503, 201, 201]


def test_connections_beyond_the_limit_get_503():
    with Broker(http=True, config={"connections.max": 4, "in.memory": True}) as broker:
        http = Http(broker.http_url)
        with connect(http), connect(http), connect(http) as third:
            assert third.recv(12) == b"HTTP/1.1 503"


@pytest.mark.own_process
@pytest.mark.slow
def test_stream_that_is_not_read_uses_little_memory_and_is_disconnected(broker, http, topic, monkeypatch):
    for _ in range(100):
        http.append(topic, "x" * 1_000_000)
    monkeypatch.setattr(server, "SEND_TIMEOUT_S", 2)
    tracemalloc.start()
    try:
        with http.open("GET", f"topics/{topic}/partitions/0/stream"):
            wait_until(lambda: broker.metrics()["exactlog_http_streams"] == 0)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()

    assert peak < 10_000_000


def test_console_escapes_user_text_and_sends_a_strict_policy(broker, http, topic):
    hostile = '"><script>alert(1)</script>'
    http.post(
        f"topics/{topic}/records", {"records": [{"key": hostile, "value": hostile, "headers": {hostile: hostile}}]}
    )
    http.append(topic, "a", txn_id=hostile)
    transact(broker, hostile, topic, "open", end=None)

    for path in ("/", f"/topics/{topic}", f"/topics/{topic}/versions", f"/topics/{topic}?version=2", "/transactions"):
        page = http.get(path)
        assert page.status == 200
        assert b"&lt;script&gt;" in page.body
        assert b"<script>" not in page.body
        assert page.headers["content-security-policy"].startswith("default-src 'none'; script-src 'self';")


def run_python(program):
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_broker_without_http_imports_none_of_it_and_a_missing_extra_is_explained():
    result = run_python(
        "import sys, exactlog.cli.commands.serve\n"
        "from exactlog.testing import Broker\n"
        "with Broker(config={'in.memory': True}): pass\n"
        "print({'exactlog.http', 'uvicorn', 'starlette', 'jinja2', 'prometheus_client'} & set(sys.modules))\n"
        "sys.modules['uvicorn'] = None\n"
        "try: Broker(http=True).start()\n"
        "except Exception as error: print(error.code, '[http]' in error.hint)"
    )

    assert result.stdout == "set()\ninvalid-config True\n", result.stderr


@pytest.mark.parametrize("config", [{}, {"http.allowed.hosts": "exactlog"}], ids=str)
def test_other_host_gets_only_the_status_of_probes_and_no_other_route(config, monkeypatch):
    pod = {"Host": "192.0.2.7:8080"}
    with Broker(http=True, config=config) as broker:
        http = Http(broker.http_url)
        for probe in ("/livez", "/readyz"):
            reply = http.get(probe, pod)
            assert (reply.status, reply.body) == (200, b"")
            assert http.get(probe).json == {"status": "ok", "notes": []}
        for path in ("/", "/metrics", "/openapi.json", "topics", "/livez/", "/livez/../metrics"):
            assert http.get(path, pod).status == 403
        assert http.get("/readyz", pod | {"Origin": "http://example.test"}).status == 403

        monkeypatch.setattr(application, "REQUESTS_IN_FLIGHT_MAX", 0)
        reply = http.get("/readyz", pod)
        assert (reply.status, reply.body) == (503, b"")
