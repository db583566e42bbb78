"""Tokens with a key server like that of Kubernetes, behind a proxy, and with Java's properties files."""

import json
import socket
import ssl
import threading
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing.connection import wait as wait_readable
from types import SimpleNamespace

import pytest

from exactlog.cli.client_properties import read_properties
from exactlog.cli.diagnostics.broker_checks import check_address
from exactlog.client.ports import ClientSettings
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.token_source import TokenSource
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.client_properties import PROXY, ClientProperties
from exactlog.testing import Security
from exactlog.testing.token_issuer import TokenIssuer
from tests.security.test_tokens import KEYS_URL, login_error, token_broker
from tests.support.waiting import wait_until

TOKEN_FILE, CA, KEYS_PROXY = (
    f"sasl.oauthbearer.jwks.endpoint.{name}" for name in ("token.file", "ca.location", "proxy")
)
MODULE = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"


class Handler(BaseHTTPRequestHandler):
    def respond(self, status, content=""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content.encode())


class Provider(Handler):
    def do_GET(self):
        if self.headers["Authorization"] != f"Bearer {self.server.bearer}":
            self.respond(401)
        elif "application/jwk-set+json" not in self.headers["Accept"]:
            self.respond(406)
        else:
            self.respond(200, self.server.issuer.key_set())

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.respond(200, json.dumps({"access_token": "abc"}))


class Proxy(Provider):
    """Tunnels to the test's provider, and responds to a plain request itself."""

    def do_POST(self):
        self.server.seen.append((self.path, self.headers["Proxy-Authorization"]))
        super().do_POST()

    def do_CONNECT(self):
        self.server.seen.append((self.path, self.headers["Proxy-Authorization"]))
        with socket.create_connection(self.server.upstream) as upstream, suppress(ConnectionError):
            self.respond(200)
            other = {upstream: self.connection, self.connection: upstream}
            while (ready := wait_readable(list(other), 60)) and (content := ready[0].recv(65_536)):
                other[ready[0]].sendall(content)


@contextmanager
def serving(handler, tls=None):
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.address = f"127.0.0.1:{server.server_port}"
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        yield server
        server.shutdown()


@pytest.fixture
def site(tmp_path):
    authority = Security()
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(authority.certificate("provider"))
    (tmp_path / "token").write_text("first\n")
    with serving(Provider, tls) as provider, serving(Proxy) as proxy:
        provider.issuer, provider.bearer = TokenIssuer(3_600), "first"
        proxy.upstream, proxy.seen = provider.server_address, []
        config = {
            KEYS_URL: f"https://{provider.address}/keys",
            TOKEN_FILE: str(tmp_path / "token"),
            CA: authority.ca_file,
        }
        yield SimpleNamespace(provider=provider, proxy=proxy, config=config)


def test_keys_are_read_directly_with_a_private_authority_and_a_rotating_bearer(site, tmp_path, monkeypatch):
    monkeypatch.setenv("https_proxy", f"http://{site.proxy.address}")
    with token_broker(site.config) as broker:
        assert login_error(broker, site.provider.issuer.token("pod", {})) == 0
        site.provider.issuer, site.provider.bearer = TokenIssuer(3_600), "second"
        (tmp_path / "token").write_text("second")
        assert login_error(broker, site.provider.issuer.token("pod", {})) == 0
        assert broker.metrics()["exactlog_oauth_signing_keys"] == 1
    assert site.proxy.seen == []


def test_keys_are_read_through_the_configured_proxy(site):
    with token_broker(site.config | {KEYS_PROXY: f"http://me:p%40ss@{site.proxy.address}"}) as broker:
        assert login_error(broker, site.provider.issuer.token("pod", {})) == 0
    assert site.proxy.seen == [(site.provider.address, "Basic bWU6cEBzcw==")]


@pytest.mark.parametrize(("missing", "has_login"), [(TOKEN_FILE, True), (CA, False)])
async def test_broker_without_keys_says_so_in_its_log_a_metric_and_the_doctor(site, caplog, missing, has_login):
    with token_broker(site.config | {missing: ""}) as broker:
        wait_until(lambda: missing in caplog.text)
        settings = ClientSettings(properties=broker.client_config() if has_login else {})
        findings = [each async for each in check_address(Address("127.0.0.1", broker.port), settings)]
        assert (findings[-1].check, findings[-1].verdict.value) == ("signing keys", "fail")
        assert broker.metrics()["exactlog_oauth_signing_keys"] == 0


@pytest.mark.parametrize("scheme", ["https", "http"])
async def test_javas_properties_file_gets_a_token_through_a_proxy(site, tmp_path, scheme):
    url = f"{scheme}://{site.provider.address}/token"
    (tmp_path / "client.properties").write_text(
        f"""
        security.protocol=SASL_SSL
        ssl.enabled.protocols=TLSv1.2,TLSv1.3
        sasl.mechanism=OAUTHBEARER
        sasl.oauthbearer.token.endpoint.url={url}
        sasl.oauthbearer.jwt.retriever.class=org.apache.kafka.common.security.oauthbearer.ClientCredentialsJwtRetriever
        sasl.login.connect.timeout.ms=15000
        sasl.jaas.config={MODULE} Required clientId="app" /* rotated yearly */ clientSecret='a//b' \\
            ssl.truststore.type=PEM ssl.truststore.location="{site.config[CA]}";
        """
    )
    notes = []
    read = read_properties(tmp_path / "client.properties", [f"{PROXY}=http://{site.proxy.address}"], say=notes.append)
    properties = ClientProperties(read)

    assert properties["sasl.oauthbearer.client.secret"] == "a//b"
    assert await TokenSource(properties).get() == ("abc", False)
    assert site.proxy.seen == [(site.provider.address if scheme == "https" else url, None)]
    assert "sasl.login.connect.timeout.ms" in notes[0]


@pytest.mark.parametrize(
    ("name", "value", "named"),
    [
        ("sasl.jaas.config", f'{MODULE} required oauth.client.secret="s3cret";', "oauth.client.secret"),
        ("sasl.jaas.config", f'{MODULE} required ssl.truststore.location="a.jks";', "ssl.truststore.location"),
        ("sasl.jaas.config", 'a.ScramLoginModule required password="s3cret" tokenauth=true;', "tokenauth"),
        ("sasl.jaas.config", "a.Krb5LoginModule required;", "Krb5LoginModule"),
        ("sasl.jaas.config", f'{MODULE} required clientSecret="s3cret;', "character 78"),
        ("ssl.enabled.protocols", "TLSv1.3", "ssl.enabled.protocols"),
    ],
)
def test_unsupported_option_is_named_without_its_value(name, value, named):
    with pytest.raises(ConfigError, match=named) as raised:
        ClientProperties({name: value})
    assert "s3cret" not in f"{raised.value} {raised.value.hint}"
