"""Real clients run transactions over SASL_SSL and mutual TLS, and are rejected with bad credentials."""

import ssl
import subprocess

import aiokafka
import confluent_kafka
import pytest
from confluent_kafka import admin

from exactlog.testing import Broker, Security
from tests.peers.apache_kafka import kafka_jars
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START
from tests.security.support import QUICK, USERS, SecureClient, acl, logged_in

pytestmark = pytest.mark.xdist_group("security-clients")

TIMEOUT_S = 60
WAYS = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "certificate"]
every_way = pytest.mark.parametrize("way", WAYS)


@pytest.fixture(scope="module")
def brokers():
    """Two brokers on which alice has only the ACLs that transactions on her own topics need."""
    with (
        Broker(config=QUICK, security=Security(USERS, acls=True)) as sasl,
        Broker(config=QUICK, security=Security(USERS, protocol="SSL", acls=True)) as mutual,
        logged_in(sasl.port, "admin", context=sasl.security.ssl_context()) as one,
        SecureClient(mutual.port, mutual.security.ssl_context("admin")) as other,
    ):
        for broker, client in ((sasl, one), (mutual, other)):
            needs = [("WRITE", "TOPIC"), ("READ", "TOPIC"), ("READ", "GROUP"), ("WRITE", "TRANSACTIONAL_ID")]
            client.add_acls(*(acl(broker.security.principal("alice"), *need, "own-", prefixed=True) for need in needs))
        yield dict.fromkeys(WAYS, sasl) | {"certificate": mutual}


@pytest.fixture
def broker(brokers, way):
    return brokers[way]


@pytest.fixture
def config(broker, way):
    """librdkafka's properties for alice."""
    return broker.client_config("alice") | ({} if way == "certificate" else {"sasl.mechanism": way})


@pytest.fixture
def topic(broker, request):
    name = f"own-{request.function.__name__}-{request.node.callspec.id}"
    broker.create_topic(name)
    return name


def python_options(config):
    """Translate librdkafka's properties for aiokafka and kafka-python."""
    context = ssl.create_default_context(cafile=config["ssl.ca.location"])
    options = {
        "bootstrap_servers": config["bootstrap.servers"],
        "security_protocol": config["security.protocol"],
        "ssl_context": context,
    }
    if "ssl.certificate.location" in config:
        context.load_cert_chain(config["ssl.certificate.location"])
        return options
    return options | {
        "sasl_mechanism": config["sasl.mechanism"],
        "sasl_plain_username": config["sasl.username"],
        "sasl_plain_password": config["sasl.password"],
    }


def committed(config, topic, count=1):
    consumer = confluent_kafka.Consumer(config | {"group.id": topic, "auto.offset.reset": "earliest"})
    try:
        consumer.subscribe([topic])
        return [message.value() for message in consumer.consume(count, TIMEOUT_S)]
    finally:
        consumer.close()


@every_way
@pytest.mark.sample(2)
def test_confluent_kafka(config, topic):
    producer = confluent_kafka.Producer(config | {"transactional.id": topic})
    producer.init_transactions(TIMEOUT_S)
    for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
        producer.begin_transaction()
        producer.produce(topic, value)
        producer.flush(TIMEOUT_S)
        end(TIMEOUT_S)

    assert committed(config, topic) == [b"committed"]


@every_way
@pytest.mark.slow
async def test_aiokafka(config, topic):
    async with aiokafka.AIOKafkaProducer(transactional_id=topic, **python_options(config)) as producer:
        for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
            await producer.begin_transaction()
            await producer.send_and_wait(topic, value)
            await end()

    assert committed(config, topic) == [b"committed"]


@every_way
@pytest.mark.slow
def test_kafka_python(config, topic):
    import kafka

    producer = kafka.KafkaProducer(transactional_id=topic, **python_options(config))
    try:
        producer.init_transactions()
        for value, end in ((b"aborted", producer.abort_transaction), (b"committed", producer.commit_transaction)):
            producer.begin_transaction()
            producer.send(topic, value).get(TIMEOUT_S)
            end()
    finally:
        producer.close()

    assert committed(config, topic) == [b"committed"]


def run_java(config, topic, folder):
    """Commit three records with Kafka's own load tool."""
    properties = {key: config[key] for key in ("bootstrap.servers", "security.protocol")}
    properties |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": config["ssl.ca.location"]}
    if "ssl.key.location" in config:
        properties |= {"ssl.keystore.type": "PEM", "ssl.keystore.location": config["ssl.key.location"]}
    else:
        module = "plain.PlainLoginModule" if config["sasl.mechanism"] == "PLAIN" else "scram.ScramLoginModule"
        login = f'username="{config["sasl.username"]}" password="{config["sasl.password"]}"'
        properties["sasl.mechanism"] = config["sasl.mechanism"]
        properties["sasl.jaas.config"] = f"org.apache.kafka.common.security.{module} required {login};"
    (folder / "client").write_text("".join(f"{key}={value}\n" for key, value in properties.items()))
    with skip_without_peer():
        java = ["java", *QUICK_START, "-cp", f"{kafka_jars()}/*", "org.apache.kafka.tools.ProducerPerformance"]
    options = f"--topic {topic} --num-records 3 --record-size 5 --throughput -1 --transactional-id {topic}"
    command = [*java, *options.split(), "--transaction-duration-ms", "1", "--command-config", folder / "client"]
    return subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)


@pytest.mark.peer
@pytest.mark.parametrize("way", ["SCRAM-SHA-512", "certificate"])
def test_java(config, topic, tmp_path):
    result = run_java(config, topic, tmp_path)

    assert result.returncode == 0, result.stderr
    assert len(committed(config, topic, 3)) == 3


@pytest.mark.slow
@pytest.mark.parametrize(
    ("way", "flaw", "reason"),
    [
        ("PLAIN", "password", "invalid user name or password"),
        ("SCRAM-SHA-512", "password", "invalid user name or password"),
        ("SCRAM-SHA-256", "user", "invalid user name or password"),
        ("certificate", "expired", "certificate expired"),
        ("certificate", "foreign", "unknown ca"),
    ],
)
def test_librdkafka_reports_why_it_was_rejected(broker, config, flaw, reason):
    errors = []
    if flaw in {"password", "user"}:
        config["sasl.password" if flaw == "password" else "sasl.username"] = "wrong"
    else:
        issuer = Security() if flaw == "foreign" else broker.security
        config["ssl.key.location"] = config["ssl.certificate.location"] = issuer.certificate(
            "alice", expired=flaw == "expired"
        )
    producer = confluent_kafka.Producer(config | {"error_cb": errors.append, "log_level": 0})
    for _ in range(TIMEOUT_S * 10):
        producer.poll(0.1)
        if errors:
            break

    assert reason in errors[0].str()


@pytest.mark.parametrize("way", ["SCRAM-SHA-512"])
def test_librdkafka_manages_users_and_acls(broker):
    client = admin.AdminClient(broker.client_config())
    info = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_256, 4096)
    fields = (admin.ResourceType.GROUP, "g", admin.ResourcePatternType.LITERAL, "User:new", "*")
    fields += (admin.AclOperation.READ, admin.AclPermissionType.ALLOW)

    client.alter_user_scram_credentials([admin.UserScramCredentialUpsertion("new", info, b"s3cret")])["new"].result()
    (created,) = client.create_acls([admin.AclBinding(*fields)]).values()
    created.result()

    assert client.describe_acls(admin.AclBindingFilter(*fields)).result() == [admin.AclBinding(*fields)]
    with logged_in(broker.port, "new", "s3cret", broker.security.ssl_context()) as new:
        assert new.metadata().topics == ()


def test_broker_without_acls_has_none_to_describe():
    any_acl = admin.AclBindingFilter(
        admin.ResourceType.ANY,
        None,
        admin.ResourcePatternType.ANY,
        None,
        None,
        admin.AclOperation.ANY,
        admin.AclPermissionType.ANY,
    )
    with Broker(config=QUICK) as broker:
        client = admin.AdminClient(broker.client_config() | {"log_level": 0})

        assert client.describe_acls(any_acl).result() == []
