"""HTTP behind a reverse proxy, and requests from the pages of allowed origins."""

import re

import pytest

from exactlog.core.model.errors import ConfigError
from exactlog.node.config import load_config
from exactlog.testing import Broker
from tests.http.nginx import proxy
from tests.http.support import Http

APP = "https://app.example"
TOKEN = {"Authorization": "Bearer s3cret"}
PREFLIGHT = {"Access-Control-Request-Method": "POST", "Sec-Fetch-Site": "cross-site"}


@pytest.fixture(scope="module")
def prefixed():
    config = {"http.path.prefix": "/tools/kafka/", "http.cors.origins": "HTTPS://App.example:443/", "in.memory": True}
    with Broker(http=True, config=config | {"http.token": "s3cret"}) as running:
        yield Http(running.http_url)


def links_of(reply):
    """Return the links that have a path. One with only a query or a fragment stays on its page."""
    return re.findall(r'(?:href|src|action)="([^"#?][^"]*)"', reply.body.decode())


@pytest.mark.parametrize("path", ["/tools/kafka", "/tools/kafka/", "/tools/kafka/topics", "/topics"])
def test_links_start_with_the_configured_prefix(prefixed, path):
    reply = prefixed.get(path, TOKEN)

    assert reply.status == 200
    assert {link.startswith("/tools/kafka/") for link in links_of(reply)} == {True}


def test_api_and_probes_work_with_and_without_the_prefix(prefixed):
    statuses = [prefixed.get(path).status for path in ("/readyz", "/tools/kafka/readyz", "/tools/kafka/metrics")]

    assert statuses == [200, 200, 401]
    assert prefixed.post("/tools/kafka/api/v1/topics", {"name": "orders"}, TOKEN).status == 201
    assert prefixed.get("/tools/kafkaesque/topics", TOKEN).status == 404
    assert prefixed.get("/openapi.json", TOKEN).json["servers"] == [{"url": "/tools/kafka"}]


def test_forwarded_prefix_applies_to_its_own_request_only(http, topic):
    reply = http.get("/topics", {"X-Forwarded-Prefix": "/kafka/"})

    assert {link.startswith("/kafka/") for link in links_of(reply)} == {True}
    assert f"/kafka/topics/{topic}" in links_of(reply)
    assert "servers" not in http.get("/openapi.json").json


@pytest.mark.parametrize("prefix", ["kafka", "//other.example", "/a/../b", '/"><b>', "/a?b", "/\\other.example"])
def test_invalid_prefix_is_rejected(http, prefix):
    assert http.get("/topics", {"X-Forwarded-Prefix": prefix}).problem == (400, "usage")
    with pytest.raises(ConfigError, match=r"http\.path\.prefix"):
        load_config(overrides=[("http.path.prefix", prefix)])


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({"Sec-Fetch-Site": "same-origin"}, 201),
        ({"X-Forwarded-Host": "tools.example"}, 201),
        ({"X-Forwarded-Host": "other.example"}, 403),
        ({"X-Forwarded-Host": "tools.example", "Sec-Fetch-Site": "same-site"}, 403),
        ({}, 403),
    ],
)
def test_own_page_is_recognized_although_the_proxy_replaces_the_host(http, topic, headers, status):
    assert http.append(topic, "a", headers={"Origin": "https://tools.example"} | headers).status == status


def test_allowed_origin_gets_cors_headers_but_still_needs_credentials(prefixed):
    preflight = prefixed.request("OPTIONS", "topics", None, {"Origin": APP} | PREFLIGHT)
    replies = [prefixed.get("topics", {"Origin": APP, "Sec-Fetch-Site": "cross-site"} | each) for each in (TOKEN, {})]

    assert [reply.status for reply in (preflight, *replies)] == [204, 200, 401]
    assert {reply.headers["access-control-allow-origin"] for reply in (preflight, *replies)} == {APP}
    assert "Idempotency-Key" in preflight.headers["access-control-allow-headers"]


@pytest.mark.parametrize("origin", ["http://app.example", "https://app.example.test", "null"])
def test_other_origin_is_rejected(prefixed, origin):
    for method in ("OPTIONS", "GET"):
        reply = prefixed.request(method, "topics", None, {"Origin": origin} | PREFLIGHT | TOKEN)
        assert (reply.status, reply.headers["access-control-allow-origin"]) == (403, None)


@pytest.mark.parametrize("origin", ["*", "null", "app.example", "https://*.example", "https://app.example/page"])
def test_origin_that_is_not_exact_is_rejected_at_startup(origin):
    with pytest.raises(ConfigError, match=r"http\.cors\.origins"):
        load_config(overrides=[("http.cors.origins", origin)])


@pytest.mark.parametrize(
    ("config", "warning"),
    [
        ({"http.path.prefix": "/kafka"}, "NO AUTHENTICATION on HTTP"),
        ({"http.cors.origins": APP}, "NO AUTHENTICATION on HTTP"),
        ({"http.token": ""}, "does not require a token"),
        ({"listeners": "SASL_SSL://:0", "listener.security.protocol.map": "SASL_SSL:PLAINTEXT"}, "uses PLAINTEXT"),
    ],
)
def test_setting_that_leaves_the_broker_open_gets_a_warning(caplog, config, warning):
    with Broker(http=True, config=config | {"in.memory": True}):
        assert warning in caplog.text


def test_first_proxied_request_to_an_open_server_gets_a_warning(caplog):
    with Broker(http=True, config={"in.memory": True}) as broker:
        for headers in ({}, {"X-Forwarded-For": "192.0.2.7"}, {"X-Forwarded-For": "192.0.2.8"}):
            Http(broker.http_url).get("topics", headers)
            assert caplog.text.count("NO AUTHENTICATION") == len(headers)


@pytest.mark.peer
def test_writes_and_streams_pass_through_nginx_with_its_default_headers(prefixed, tmp_path):
    with proxy(tmp_path, f"location /tools/kafka/ {{ proxy_pass {prefixed.url}; }}") as url:
        http, topics = Http(url), "/tools/kafka/api/v1/topics"
        browser = {"Origin": url, "Sec-Fetch-Site": "same-origin"} | TOKEN
        assert http.post(topics, {"name": "proxied"}, browser).status == 201
        with http.open("GET", f"{topics}/proxied/partitions/0/stream", None, browser) as stream:
            assert http.post(f"{topics}/proxied/records", {"records": [{"value": "live"}]}, browser).status == 201

            assert b'"value":"live"' in next(line for line in stream if line.startswith(b"data:"))
