"""exactlog's own client over TLS and SASL."""

import asyncio
import pickle
import threading
import traceback
from pathlib import Path

import pytest
import trustme
from cryptography.hazmat.primitives import serialization
from msgspec.structs import replace

from exactlog.client import (
    LATEST,
    AuthenticationError,
    ClientSettings,
    ClientUrlError,
    NewRecord,
    TopicPartition,
    connect,
)
from exactlog.client.wire import connection as wire
from exactlog.client.wire.addresses import Address
from exactlog.core.model.errors import ConfigError, UnavailableError
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from exactlog.core.security import sasl
from exactlog.testing import Broker, Security
from tests.security.support import QUICK, USERS
from tests.support.waiting import async_wait_until

HOUR_MS = 3_600_000  # a client that retried a mismatch would run into the test's timeout
SCRAM = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "admin", "sasl.password": USERS["admin"]}
JAAS = 'org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="{}";'


@pytest.fixture(scope="module")
def brokers():
    with (
        Broker(config=QUICK) as plain,
        Broker(config=QUICK, security=Security(USERS)) as sasl_ssl,
        Broker(config=QUICK, security=Security(protocol="SSL")) as mutual,
        Broker(
            config=QUICK | {"sasl.enabled.mechanisms": "SCRAM-SHA-512"},
            security=Security(USERS, protocol="SASL_PLAINTEXT"),
        ) as sasl_plain,
    ):
        yield {"PLAINTEXT": plain, "SASL_SSL": sasl_ssl, "SSL": mutual, "SASL_PLAINTEXT": sasl_plain}


def client_of(broker, properties):
    settings = ClientSettings(properties=properties, deadline_ms=HOUR_MS, connect_timeout_ms=60_000)
    return connect(f"kafka://{broker.bootstrap_servers}", settings)


def topics(broker, properties):
    async def run():
        async with client_of(broker, properties) as client:
            return await client.list_topics()

    return asyncio.run(run())


def rejection(broker, properties):
    with pytest.raises(AuthenticationError) as raised:
        topics(broker, properties)
    assert "s3cret" not in "".join(traceback.format_exception(raised.value)) + raised.value.hint
    assert not raised.value.retryable
    return str(raised.value)


def certificate(path):
    return {"ssl.certificate.location": path, "ssl.key.location": path}


@pytest.mark.parametrize(
    ("protocol", "mechanism"),
    [("SASL_SSL", "PLAIN"), ("SASL_SSL", "SCRAM-SHA-256"), ("SASL_PLAINTEXT", "SCRAM-SHA-512"), ("SSL", None)],
)
async def test_client_writes_over_each_protocol_and_mechanism(brokers, protocol, mechanism):
    broker, topic = brokers[protocol], f"orders-{mechanism}"
    properties = broker.client_config() | ({"sasl.mechanism": mechanism} if mechanism else {})
    async with client_of(broker, properties) as client:
        await client.create_topic(topic)
        produced = await client.produce(topic, [NewRecord(b"x" * 900_000), NewRecord(b"")], partition=0)
    assert [record.offset for record in produced] == [0, 1]


async def test_records_without_acks_survive_closing_a_tls_client(brokers):
    broker, partition = brokers["SASL_SSL"], TopicPartition("unacknowledged", 0)
    async with client_of(broker, broker.client_config()) as client:
        await client.create_topic(partition.topic)
        await client.produce(partition.topic, [NewRecord(b"x" * 900_000)] * 8, partition=0, acks=0)
    async with client_of(broker, broker.client_config()) as client:

        async def is_stored():
            return (await client.list_offsets({partition: LATEST}))[partition].offset >= 8

        await async_wait_until(is_stored)


@pytest.mark.parametrize(
    ("listener", "protocol", "words"),
    [
        ("SASL_SSL", "PLAINTEXT", "expects TLS"),
        ("SASL_SSL", "SASL_PLAINTEXT", "expects TLS"),
        ("SASL_SSL", "SSL", "expects SASL"),
        ("SSL", "PLAINTEXT", "expects TLS"),
        ("SSL", "SSL", "expects a client certificate"),
        ("SASL_PLAINTEXT", "PLAINTEXT", "expects SASL (SCRAM-SHA-512)"),
        ("SASL_PLAINTEXT", "SASL_SSL", "does not use TLS"),
        ("PLAINTEXT", "SSL", "does not use TLS"),
        ("PLAINTEXT", "SASL_PLAINTEXT", "does not use SASL"),
    ],
)
def test_protocol_mismatch_is_named(brokers, listener, protocol, words):
    broker = brokers[listener]
    properties = {"security.protocol": protocol} | (SCRAM if "SASL" in protocol else {})
    if protocol.endswith("SSL"):
        properties["ssl.ca.location"] = (broker.security or brokers["SSL"].security).ca_file
    assert words in rejection(broker, properties)


@pytest.mark.parametrize("mechanism", ["PLAIN", "SCRAM-SHA-256"])
@pytest.mark.parametrize("change", [{"sasl.password": "wrong-s3cret"}, {"sasl.username": "nobody"}])
def test_wrong_user_or_password_is_named(brokers, mechanism, change):
    broker = brokers["SASL_SSL"]
    assert "user name or password" in rejection(broker, broker.client_config() | {"sasl.mechanism": mechanism} | change)


def test_disabled_mechanism_is_named(brokers):
    broker = brokers["SASL_PLAINTEXT"]
    assert "PLAIN is not enabled" in rejection(broker, broker.client_config() | {"sasl.mechanism": "PLAIN"})


def test_unknown_authority_is_named_unless_verification_is_off(brokers):
    broker = brokers["SASL_SSL"]
    properties = broker.client_config() | {"ssl.ca.location": brokers["SSL"].security.ca_file}
    assert "unknown authority" in rejection(broker, properties)
    topics(broker, properties | {"enable.ssl.certificate.verification": False})


def test_rejected_client_certificate_is_named(brokers):
    broker = brokers["SSL"]
    expired, foreign = broker.security.certificate("admin", expired=True), brokers["SASL_SSL"].security.certificate("a")
    assert "client certificate has expired" in rejection(broker, broker.client_config() | certificate(expired))
    assert "client certificate" in rejection(broker, broker.client_config() | certificate(foreign))


def test_expired_and_misnamed_broker_certificates_are_named(tmp_path):
    security, authority, served = Security(USERS), trustme.CA(), tmp_path / "broker.pem"
    served.write_bytes(Path(security.certificate("broker", expired=True)).read_bytes())
    with Broker(config=QUICK | {"ssl.certificate.location": str(served)}, security=security) as broker:
        assert "broker's certificate has expired" in rejection(broker, broker.client_config())
        authority.issue_cert("other.example").private_key_and_cert_chain_pem.write_to_path(served)
        properties = broker.client_config() | {"ssl.ca.pem": authority.cert_pem.bytes().decode().replace("\n", " ")}
        assert "not valid for the host name 127.0.0.1" in rejection(broker, properties)
        assert topics(broker, properties | {"ssl.endpoint.identification.algorithm": "none"}) == ()


def test_encrypted_key_needs_its_password(brokers, tmp_path):
    broker, key_file = brokers["SSL"], tmp_path / "key.pem"
    properties = broker.client_config()
    key = serialization.load_pem_private_key(Path(properties["ssl.key.location"]).read_bytes(), None)
    encryption = serialization.BestAvailableEncryption(b"s3cret")
    key_file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption))
    properties["ssl.key.location"] = key_file
    with pytest.raises(ConfigError, match=r"key\.pem"):
        topics(broker, properties)
    topics(broker, properties | {"ssl.key.password": "s3cret"})


@pytest.mark.parametrize("protocol", ["PLAINTEXT", "SSL"])
async def test_peer_that_closes_every_connection_is_retried(brokers, protocol):
    async with await asyncio.start_server(lambda _, writer: writer.close(), "127.0.0.1", 0) as server:
        properties = {"security.protocol": "SSL", "ssl.ca.location": brokers["SSL"].security.ca_file}
        settings = ClientSettings(deadline_ms=200, properties=properties if protocol == "SSL" else {})
        async with connect(f"kafka://127.0.0.1:{server.sockets[0].getsockname()[1]}", settings) as client:
            with pytest.raises(UnavailableError, match="gave up"):
                await client.list_topics()


def test_password_is_hashed_off_the_event_loop(brokers, monkeypatch):
    threads, salt_password = [], sasl.salt_password

    def watched(*arguments):
        threads.append(threading.current_thread())
        return salt_password(*arguments)

    monkeypatch.setattr(sasl, "salt_password", watched)
    topics(brokers["SASL_SSL"], brokers["SASL_SSL"].client_config())
    assert threads
    assert threading.current_thread() not in threads


async def test_client_reconnects_if_the_broker_does_not_renew_a_session(brokers, monkeypatch):
    lifetimes_ms, log_in = [1, 0], wire.log_in

    async def log_in_with_lifetime(*arguments):
        await log_in(*arguments)
        await asyncio.sleep(0.002)
        return lifetimes_ms.pop(0)

    monkeypatch.setattr(wire, "log_in", log_in_with_lifetime)
    async with client_of(brokers["SASL_SSL"], brokers["SASL_SSL"].client_config()) as client:
        await client.list_topics()
    assert lifetimes_ms == []


async def test_expiring_session_is_renewed_once_before_waiting_requests(brokers, monkeypatch):
    broker, logins = brokers["PLAINTEXT"], []

    async def log_in(*_):
        logins.append(None)
        await asyncio.sleep(0.002)
        return 1 if len(logins) == 1 else HOUR_MS

    monkeypatch.setattr(wire, "log_in", log_in)
    settings = ClientSettings(properties={"security.protocol": "SASL_PLAINTEXT", **SCRAM})
    connection = await wire.WireConnection.open(Address("127.0.0.1", broker.port), settings)
    await asyncio.gather(*(connection.request(MetadataRequest(), MetadataResponse, version=12) for _ in range(3)))
    await connection.close()
    assert len(logins) == 2


async def test_renewal_of_a_session_survives_the_cancellation_of_its_caller(brokers, monkeypatch):
    lifetimes_ms = [1, HOUR_MS]

    async def log_in(*_):
        if len(lifetimes_ms) == 1:
            first.cancel()
        await asyncio.sleep(0.002)
        return lifetimes_ms.pop(0)

    monkeypatch.setattr(wire, "log_in", log_in)
    settings = ClientSettings(properties={"security.protocol": "SASL_PLAINTEXT", **SCRAM})
    connection = await wire.WireConnection.open(Address("127.0.0.1", brokers["PLAINTEXT"].port), settings)
    requests = [connection.request(MetadataRequest(), MetadataResponse, version=12) for _ in range(2)]
    first, second = map(asyncio.create_task, requests)
    assert (await second).brokers
    await connection.close()
    assert first.cancelled()
    assert lifetimes_ms == []


@pytest.mark.parametrize(
    ("properties", "named"),
    [
        ({"sasl.pasword": "s3cret"}, "sasl.pasword"),
        ({"linger.ms": "5"}, "linger.ms"),
        ({"security.protocol": "TLS"}, "security.protocol"),
        (SCRAM, "sasl.mechanism has no effect"),
        ({"ssl.ca.location": "ca.pem"}, "ssl.ca.location has no effect"),
        ({"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "sasl.password": "s3cret"}, "sasl.username"),
        ({"security.protocol": "SASL_SSL", **SCRAM, "sasl.mechanism": "GSSAPI"}, "value of sasl.mechanism"),
        ({"security.protocol": "SASL_SSL", **SCRAM, "sasl.password": b"s3cret"}, "sasl.password"),
        ({"security.protocol": "SASL_SSL", **SCRAM, "sasl.password": "s3cret\udcff"}, "sasl.password"),
        ({"security.protocol": "SASL_SSL", **SCRAM, "sasl.jaas.config": JAAS.format("s3cret")}, "set twice"),
        ({"sasl.jaas.config": 'a.Krb5LoginModule required password="s3cret";'}, "sasl.jaas.config"),
        ({"security.protocol": "SSL", "ssl.key.location": "key.pem"}, "ssl.certificate.location"),
        ({"security.protocol": "SSL", "ssl.truststore.location": "trust.jks"}, "ssl.truststore.location"),
        ({"security.protocol": "SSL", "ssl.keystore.password": "s3cret"}, "ssl.keystore.password"),
    ],
)
def test_bad_property_is_rejected_by_name(properties, named):
    with pytest.raises(ConfigError, match=named) as raised:
        ClientSettings(properties=properties)
    assert "s3cret" not in str(raised.value) + raised.value.hint


def test_java_properties_are_translated():
    java = {"security.protocol": "sasl_ssl", "sasl.mechanisms": "SCRAM-SHA-512"}
    java |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": "ca.pem"}
    assert ClientSettings(properties=java | {"sasl.jaas.config": JAAS.format(r"a \"b\"; \\")}).properties == {
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": "ca.pem",
        **SCRAM,
        "sasl.password": 'a "b"; \\',
    }


def test_settings_hide_passwords_and_stay_hashable():
    settings = ClientSettings(properties={"security.protocol": "SASL_SSL", **SCRAM})
    assert "s3cret" not in f"{settings} {settings!r} {replace(settings, deadline_ms=1)} {settings.properties}"
    assert {settings} == {pickle.loads(pickle.dumps(settings))}


def test_bootstrap_servers_must_agree_with_the_url():
    with pytest.raises(ClientUrlError, match=r"bootstrap\.servers"):
        connect("kafka://127.0.0.1:1", ClientSettings(properties={"bootstrap.servers": "127.0.0.1:2"}))
