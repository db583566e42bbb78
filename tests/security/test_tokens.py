"""Logins with tokens, sessions that expire, and the broker's signing keys.

Tokens expire on open connections and HTTP streams.
"""

import base64
import json
import logging
import threading
import time
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from joserfc import jwk, jws, jwt

from exactlog.client.wire.token_source import TokenSource
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest
from exactlog.core.protocol.messages.sasl_handshake import SaslHandshakeRequest
from exactlog.core.security.bearer_tokens import bearer_message
from exactlog.core.security.client_properties import TOKEN_URL, ClientProperties
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, SecureClient, acl, connected
from tests.support.raw_client import ConnectionClosed, batch_of, produce_request
from tests.support.waiting import wait_until

FAILED = ErrorCode.SASL_AUTHENTICATION_FAILED
KEYS_URL = "sasl.oauthbearer.jwks.endpoint.url"
CLAIMS = {"iss": "exactlog-test", "aud": "exactlog", "sub": "admin", "iat": 0, "exp": 2**33}


def token_broker(config=None, *, lifetime_s=60, acls=False, **options):
    security = Security(USERS, protocol="SASL_PLAINTEXT", acls=acls, token_lifetime_s=lifetime_s)
    return Broker(config=QUICK | (config or {}), security=security, **options)


@pytest.fixture(scope="module")
def audit_file(tmp_path_factory):
    return tmp_path_factory.mktemp("tokens") / "audit"


@pytest.fixture(scope="module")
def broker(audit_file):
    with token_broker({"audit.log.file": str(audit_file), "http.token": "static"}, acls=True, http=True) as running:
        yield running


def login_error(broker, token):
    with SecureClient(broker.port) as client:
        return client.try_token(token).error_code


def http_get(broker, token, path):
    connection = HTTPConnection(broker.http_url.removeprefix("http://"), timeout=60)
    connection.request("GET", f"/api/v1/{path}", headers={"Authorization": f"Bearer {token}", "Connection": "close"})
    return connection.getresponse()


def http_status(broker, token, path="topics"):
    with http_get(broker, token, path) as response:
        return response.status


def encoded(value):
    return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")


def with_part(token, index, value):
    parts = token.split(".")
    parts[index] = encoded(value)
    return ".".join(parts)


def test_subject_needs_no_stored_user_and_gets_its_acls(broker):
    token = broker.security.token("zoë", groups=["a group"] * 4_000)
    with connected(broker) as admin, SecureClient(broker.port) as client:
        own, other = admin.create_topic(), admin.create_topic()
        admin.add_acls(acl("zoë", "WRITE", "TOPIC", own.name))

        assert 0 < client.try_token(token).session_lifetime_ms <= 61_000
        broker.clock.advance_ms(16_000)

        assert client.produce(own, batch_of(bytes(200_000))).error_code == 0
        assert client.produce(other, batch_of(b"a")).error_code == ErrorCode.TOPIC_AUTHORIZATION_FAILED
    assert [http_status(broker, token, f"topics/{topic.name}") for topic in (own, other)] == [200, 403]
    assert http_status(broker, "static") == 200


@pytest.mark.parametrize("audiences", [["exactlog", "account"], ["account", "exactlog"]])
def test_token_with_two_audiences_logs_in(broker, audiences):
    assert login_error(broker, broker.security.token(aud=audiences)) == 0


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda token: token(exp=1), "has expired"),
        (lambda token: token(exp=None), "has no exp"),
        (lambda token: token(exp=1e300), "has no exp"),
        (lambda token: token(nbf=2**33), "not valid yet"),
        (lambda token: token(aud=["other", {}]), "aud is not"),
        (lambda token: token(iss=None), "iss differs"),
        (lambda token: token(sub=7), "has no sub"),
        (lambda token: token(padding="x" * 45_000), "more than 60000"),
        (lambda token: with_part(token("bob"), 1, CLAIMS), "signature is invalid"),
        (lambda token: with_part(token(), 0, {"alg": ["ES256"], "crit": 1}), "signature is invalid"),
        (lambda token: with_part(token(), 0, ["alg"]), "not a signed JWT"),
        (lambda _: f"{encoded({'alg': 'none'})}.{encoded(CLAIMS)}.", "signature is invalid"),
        (lambda _: jwt.encode({"alg": "HS256"}, CLAIMS, jwk.OctKey.generate_key()), "signature is invalid"),
        (lambda _: "an-opaque-token", "not a signed JWT"),
    ],
)
def test_bad_token_is_rejected_and_audited_but_never_logged(broker, audit_file, caplog, make, reason):
    caplog.set_level(logging.DEBUG)
    token = make(broker.security.token)
    with SecureClient(broker.port) as client:
        response = client.try_token(token)
        assert client.is_closed()

    assert (response.error_code, http_status(broker, token)) == (FAILED, 401)
    assert reason in response.error_message
    audit = audit_file.read_text()
    lines = [json.loads(line) for line in audit.splitlines() if reason in line]
    assert {line["listener"] for line in lines if line["event"] == "login-failed"} == {"SASL_PLAINTEXT", "HTTP"}
    assert not any(part in audit + caplog.text + response.error_message for part in token.split(".") if part)


def test_expired_session_serves_nothing_until_it_is_renewed(broker):
    with SecureClient(broker.port) as renewing, SecureClient(broker.port) as other:
        for client in (renewing, other):
            client.try_token(broker.security.token())
        broker.clock.advance_ms(61_000)

        assert renewing.try_token(broker.security.token()).error_code == 0
        assert renewing.metadata().error_code == 0
        with pytest.raises(ConnectionClosed):
            other.metadata()


def test_renewal_between_pipelined_requests_keeps_their_order(broker):
    with SecureClient(broker.port) as client:
        client.try_token(broker.security.token())
        write = (produce_request(client.create_topic(), batch_of(b"a")), 12)
        login = SaslAuthenticateRequest(auth_bytes=bearer_message(broker.security.token()))
        client.send_all(write, (SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1), (login, 2), write)
        first, _, renewed, second = (client.receive() for _ in range(4))

    assert renewed.session_lifetime_ms > 0
    assert [each.responses[0].partition_responses[0].base_offset for each in (first, second)] == [0, 1]


@pytest.mark.parametrize("change", ["user", "mechanism", "request"])
def test_renewal_allows_no_other_user_mechanism_or_request(broker, change):
    with SecureClient(broker.port) as client:
        client.try_token(broker.security.token("bob"))
        if change == "user":
            assert client.try_token(broker.security.token("admin")).error_code == FAILED
        elif change == "mechanism":
            assert client.try_login("bob", USERS["bob"]).error_code == FAILED
        else:
            client.ask(SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1)
            client.send(MetadataRequest(), 12)

        assert client.is_closed()


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
def test_reauth_limit_also_ends_sessions_with_passwords(mechanism):
    with token_broker({"connections.max.reauth.ms": 50_000}) as broker, SecureClient(broker.port) as client:
        for _ in range(2):
            assert client.try_login("bob", USERS["bob"], mechanism).session_lifetime_ms == 50_000
            assert client.metadata().error_code == 0
            broker.clock.advance_ms(50_000)

        with pytest.raises(ConnectionClosed):
            client.metadata()


def test_http_stream_ends_with_its_token(broker):
    broker.create_topic("streamed")
    with http_get(broker, broker.security.token(), "topics/streamed/partitions/0/stream") as stream:
        broker.clock.advance_ms(61_000)
        broker.produce("streamed", "confidential")
        content = stream.read()

    assert b"confidential" not in content
    assert b'"status":401' in content


@pytest.mark.parametrize(
    ("key", "value"),
    [
        (KEYS_URL, ""),
        (KEYS_URL, "keys.json"),
        (KEYS_URL, "file:///missing/keys.json"),
        ("sasl.oauthbearer.expected.issuer", ""),
        ("sasl.oauthbearer.expected.audience", ""),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.oauthbearer.jwks.endpoint.token.file", "/missing/token"),
        ("sasl.oauthbearer.jwks.endpoint.token.file", __file__),
        ("sasl.oauthbearer.jwks.endpoint.ca.location", __file__),
        ("sasl.oauthbearer.jwks.endpoint.proxy", "127.0.0.1:3128"),
    ],
)
def test_incomplete_settings_are_rejected(key, value):
    with pytest.raises(ConfigError) as raised, token_broker({key: value}):
        pass

    assert key in f"{raised.value} {raised.value.hint}"


class Provider(BaseHTTPRequestHandler):
    """Responds with the server's `status` and `content`, once `may_respond` is set."""

    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.server.request_count += 1
        self.server.may_respond.wait(60)
        self.send_response(self.server.status)
        self.end_headers()
        self.wfile.write(json.dumps(self.server.content).encode())

    def do_POST(self):
        self.do_GET()


@pytest.fixture
def provider():
    with ThreadingHTTPServer(("127.0.0.1", 0), Provider) as server:
        server.url = f"http://127.0.0.1:{server.server_port}/"
        server.status = 200
        server.request_count = 0
        server.may_respond = threading.Event()
        server.may_respond.set()
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        yield server
        server.may_respond.set()
        server.shutdown()


def rotate(provider):
    """Publish a new key among unusable ones, and return a token that it signed."""
    key = jwk.RSAKey.generate_key(2048, auto_kid=True)
    provider.content = {"keys": [{"kty": "oct", "k": "AA"}, {"kty": "RSA"}, key.as_dict(private=False)]}
    header = {"alg": "RS256", "kid": key.kid, "nonce": "x" * 1_000}
    return jwt.encode(header, CLAIMS, key, registry=jws.JWSRegistry(strict_check_header=False))


@pytest.mark.slow
def test_new_key_is_read_on_demand_and_a_removed_one_ends_with_the_refresh(provider):
    first = rotate(provider)
    with token_broker({KEYS_URL: provider.url}) as broker:
        assert login_error(broker, first) == 0
        second = rotate(provider)
        assert login_error(broker, second) == login_error(broker, second) == 0
        assert provider.request_count == 2

        rotate(provider)
        broker.clock.advance_ms(3_600_000)
        wait_until(lambda: login_error(broker, second) == FAILED)


@pytest.mark.slow
def test_key_server_outage_affects_only_tokens_with_unknown_keys(provider):
    known = rotate(provider)
    with (
        token_broker({KEYS_URL: provider.url}, http=True) as broker,
        SecureClient(broker.port) as client,
        SecureClient(broker.port) as waiting,
    ):
        client.try_token(known)
        provider.may_respond.clear()
        unknown = rotate(provider)
        waiting.ask(SaslHandshakeRequest(mechanism="OAUTHBEARER"), 1)
        waiting.send(SaslAuthenticateRequest(auth_bytes=bearer_message(unknown)), 2)
        wait_until(lambda: provider.request_count == 2)

        assert client.try_token(known).error_code == client.metadata().error_code == login_error(broker, known) == 0
        provider.status = 500
        provider.may_respond.set()
        assert waiting.is_closed()
        assert (http_status(broker, known), http_status(broker, unknown)) == (200, 503)
        provider.status = 200
        assert login_error(broker, unknown) == 0


async def test_client_reuses_its_token_and_keeps_it_through_an_outage_until_it_expires(broker, provider, monkeypatch):
    source = TokenSource(ClientProperties(broker.client_config() | {TOKEN_URL: provider.url}))
    provider.content = {"access_token": "abc", "expires_in": "1000"}
    began = time.time()
    assert [await source.get(), await source.get()] == [("abc", False), ("abc", True)]

    provider.status = 503
    monkeypatch.setattr(time, "time", lambda: began + 800)
    assert await source.get() == await source.get() == ("abc", True)
    assert provider.request_count == 2
    monkeypatch.setattr(time, "time", lambda: began + 1_100)
    with pytest.raises(UnavailableError):
        await source.get()
