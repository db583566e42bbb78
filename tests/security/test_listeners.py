"""Listeners and TLS on a real broker."""

import logging
import shutil
import socket
import ssl
import subprocess
import sys
from pathlib import Path

import pytest

from demo.ports import reserve_ports
from exactlog.core.model.errors import ConfigError
from exactlog.core.protocol.messages.describe_cluster import DescribeClusterRequest
from exactlog.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from exactlog.core.protocol.messages.metadata import MetadataRequest
from exactlog.network.tls import TlsLayer
from exactlog.node import listeners
from exactlog.node.config import load_config
from exactlog.node.node import Node
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS, SecureClient, acl, connected, logged_in
from tests.support.raw_client import ConnectionClosed, batch_of, fetch_request, offsets_and_values, produce_request
from tests.support.waiting import wait_until


@pytest.fixture(scope="module")
def mutual():
    return Security(USERS, protocol="SSL", acls=True)


@pytest.fixture(scope="module")
def broker(mutual):
    with Broker(config=QUICK | {"message.max.bytes": 2**23}, security=mutual) as running:
        yield running


def test_each_listener_has_its_own_protocol_and_advertised_address(caplog):
    security, (inside, outside) = Security(USERS), reserve_ports(2)
    config = QUICK | {
        "listeners": f"inside://:{inside},OUTSIDE://127.0.0.1:{outside},CONTROLLER://:9093",
        "advertised.listeners": "OUTSIDE://broker.example.test:443,CONTROLLER://localhost:9093",
        "listener.security.protocol.map": "INSIDE:PLAINTEXT,OUTSIDE:SASL_SSL,CONTROLLER:PLAINTEXT",
    }
    with (
        Broker(config=config, security=security),
        SecureClient(inside) as plain,
        logged_in(outside, "alice", context=security.ssl_context()) as secure,
    ):
        for client, address in ((plain, ("127.0.0.1", inside)), (secure, ("broker.example.test", 443))):
            found = [
                *client.metadata().brokers,
                *client.ask(DescribeClusterRequest(), 0).brokers,
                client.ask(FindCoordinatorRequest(key="group"), 0),
            ]
            assert [(each.host, each.port) for each in found] == [address] * 3
    assert "CONTROLLER://:9093 is skipped" in caplog.text


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"listeners": "localhost:9092"}, "NAME://HOST:PORT"),
        ({"listeners": "SSL://:70000"}, "NAME://HOST:PORT"),
        ({"listeners": "PLAINTEXT://:1,plaintext://:2"}, "own name"),
        ({"listeners": "OUTSIDE://:1"}, "listener.security.protocol.map"),
        ({"listeners": "CONTROLLER://:1"}, "for clients"),
        ({"listeners": "A://:1", "listener.security.protocol.map": "A:TLS"}, "SASL_SSL"),
        ({"listeners": "SASL_SSL://:1"}, "ssl.certificate.location"),
        ({"advertised.listeners": "SSL://a:1"}, "PLAINTEXT"),
        ({"advertised.listeners": "PLAINTEXT://0.0.0.0:1"}, "clients can connect"),
        ({"ssl.client.auth": "required"}, "ssl.ca.location"),
        ({"super.users": "admin"}, "User:admin"),
        ({"sasl.enabled.mechanisms": "GSSAPI"}, "SCRAM-SHA-256"),
    ],
)
def test_invalid_setting_is_rejected_with_advice(settings, named):
    with pytest.raises(ConfigError) as raised:
        load_config(overrides=settings.items())

    assert named in f"{raised.value} {raised.value.hint}"


def test_unusable_certificate_fails_the_start_before_any_file_is_written(tmp_path, mutual):
    (tmp_path / "text").write_text("not PEM")
    for key, value in (
        ("ssl.certificate.location", str(tmp_path / "missing")),
        ("ssl.key.location", mutual.certificate("other")),
        ("ssl.ca.location", str(tmp_path / "text")),
    ):
        with pytest.raises(ConfigError, match=f"{key} {value}"):
            Broker(tmp_path / "data", config={key: value}, security=mutual).start()
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize(
    ("listener", "http_host", "warning"),
    [
        ("PLAINTEXT://0.0.0.0:1", "localhost", "NO AUTHENTICATION"),
        ("SASL_PLAINTEXT://0.0.0.0:1", "127.0.0.1", "NO ENCRYPTION"),
        ("SASL_PLAINTEXT://:1", "0.0.0.0", "NO ENCRYPTION"),
        ("PLAINTEXT://:1", "127.0.0.1", None),
    ],
)
async def test_unprotected_listener_beyond_loopback_gets_a_warning(listener, http_host, warning):
    node = Node(load_config(overrides=[("port", "0"), ("in.memory", "true")]))
    await node.start()
    await node.stop()
    config = load_config(
        overrides=[("listeners", listener), ("http.host", http_host), ("http.port", "2")]
    )  # never bound

    notices = listeners.security_notices(list(config.client_listeners), config, node.services.access)

    assert [notice.partition(" on ")[0] for notice in notices if notice.startswith("NO ")] == [warning] * bool(warning)


@pytest.mark.parametrize(("protocol", "is_warned"), [("PLAINTEXT", True), ("SASL_PLAINTEXT", False)])
def test_http_without_the_passwords_of_the_kafka_listener_gets_a_warning(caplog, protocol, is_warned):
    config = {"listeners": "SASL_PLAINTEXT://:0", "http.security.protocol": protocol, "in.memory": True}

    with Broker(config=config, http=True):
        assert ("NO AUTHENTICATION on HTTP" in caplog.text) is is_warned


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_large_and_pipelined_requests_pass_through_tls(broker, mutual, version):
    context = mutual.ssl_context("admin")
    context.maximum_version = version
    values = [b"%d" % number for number in range(1_500)] + [bytes(range(256)) * 12_000]  # more than may be in flight
    with SecureClient(broker.port, context) as client:
        topic = client.create_topic()
        client.send_all(*((produce_request(topic, batch_of(value)), 12) for value in values))
        offsets = [client.receive().responses[0].partition_responses[0].base_offset for _ in values]

        assert offsets == list(range(len(values)))
        assert offsets_and_values(client.fetch(topic, 0).records) == list(enumerate(values))


def test_large_response_does_not_grow_the_tls_buffer(broker, mutual, monkeypatch):
    sizes, send, value = [], TlsLayer._send, bytes(range(256)) * 12_000
    monkeypatch.setattr(TlsLayer, "_send", lambda layer: (sizes.append(layer._outgoing.pending), send(layer)))
    with SecureClient(broker.port, mutual.ssl_context("admin")) as client:
        topic = client.create_topic()
        client.produce(topic, batch_of(value))

        assert offsets_and_values(client.fetch(topic, 0).records) == [(0, value)]
    assert max(sizes) < len(value) / 10


def test_certificate_subject_is_the_principal(broker, mutual):
    with (
        SecureClient(broker.port, mutual.ssl_context("admin")) as admin,
        SecureClient(broker.port, mutual.ssl_context("a,b")) as client,
    ):
        topic = admin.create_topic()
        assert client.produce(topic, batch_of(b"a")).error_code == 29
        admin.add_acls(acl(r"User:CN=a\,b,OU=test,O=exactlog", "WRITE", "TOPIC", topic.name))
        assert client.produce(topic, batch_of(b"a")).error_code == 0


@pytest.mark.parametrize(
    ("kind", "alert"), [("none", "CERTIFICATE_REQUIRED"), ("expired", "CERTIFICATE_EXPIRED"), ("foreign", "UNKNOWN_CA")]
)
def test_missing_expired_or_foreign_certificate_gets_its_alert(broker, mutual, kind, alert):
    context = mutual.ssl_context()
    if kind != "none":
        issuer = Security(USERS) if kind == "foreign" else mutual
        context.load_cert_chain(issuer.certificate("admin", expired=kind == "expired"))

    with pytest.raises(ssl.SSLError, match=alert), SecureClient(broker.port, context) as client:
        client.metadata()


def test_requested_certificate_is_optional_and_its_absence_is_anonymous(mutual):
    config = QUICK | {"ssl.client.auth": "requested", "super.users": "User:ANONYMOUS"}
    with Broker(config=config, security=mutual) as broker, SecureClient(broker.port, mutual.ssl_context()) as client:
        assert client.acls() == []


def test_plaintext_client_is_closed_and_logged(caplog):
    config = QUICK | {"listeners": "ONLY_TLS://:0", "listener.security.protocol.map": "ONLY_TLS:SSL"}
    with (
        Broker(config=config, security=True) as broker,
        SecureClient(broker.port) as client,
        pytest.raises(ConnectionClosed),
    ):
        client.ask(MetadataRequest(), 12)

    assert "did not start a TLS handshake" in caplog.text


def test_unfinished_handshake_counts_as_a_connection_and_times_out(mutual):
    with Broker(config=QUICK | {"connections.max": 1}, security=mutual) as broker, SecureClient(broker.port) as silent:
        with socket.create_connection(("127.0.0.1", broker.port), timeout=60) as second:
            assert second.recv(1) == b""

        broker.clock.advance_ms(15_000)

        assert silent.is_closed()


def test_certificate_is_reloaded_and_an_unusable_one_is_ignored(tmp_path, caplog):
    security, path = Security(USERS), tmp_path / "broker.pem"
    shutil.copy(security.certificate("first"), path)
    with (
        Broker(config=QUICK | {"ssl.certificate.location": str(path)}, security=security) as broker,
        connected(broker) as old,
    ):
        path.write_text("half written")
        with connected(broker) as client:
            assert client.certificate == old.certificate
        renewed = Path(security.certificate("second")).read_text()
        path.write_text(renewed)
        with connected(broker) as client:
            assert ssl.DER_cert_to_PEM_cert(client.certificate) in renewed
        assert old.metadata().error_code == 0
    assert any(
        each.levelno == logging.WARNING and "previous TLS certificate" in each.message for each in caplog.records
    )


def test_shutdown_responds_to_a_request_in_flight_over_tls():
    with Broker(config=QUICK, security=Security(USERS)) as broker, connected(broker) as client:
        client.send(fetch_request(client.create_topic(), 0, max_wait_ms=300), 12)
        wait_until(lambda: 'exactlog_requests_total{api="Fetch"}' in broker.metrics())
        broker.stop()

        assert client.receive().error_code == 0
        assert client.is_closed()


@pytest.mark.slow
def test_plaintext_broker_loads_neither_tls_nor_sasl():
    program = (
        "import asyncio, sys\n"
        "from exactlog.node.config import load_config\n"
        "from exactlog.node.node import Node\n"  # not `testing.Broker`, which also loads the client
        "async def serve():\n"
        "    node = Node(load_config(overrides=[('port', '0'), ('in.memory', 'true')]))\n"
        "    await node.start()\n"
        "    await node.stop()\n"
        "asyncio.run(serve())\n"
        "print([each for each in sys.modules if each.endswith(('.tls', '.sasl', 'trustme'))])"
    )

    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "[]\n"
