"""exactlog's own client and real clients log in with tokens, and renew their sessions."""

import json
import subprocess
import time
from contextlib import closing

import aiokafka
import pytest
from aiokafka.abc import AbstractTokenProvider
from confluent_kafka import Producer

from demo.ports import reserve_ports
from exactlog.cli.main import main
from exactlog.client import AuthenticationError, ClientSettings, connect
from exactlog.core.model.errors import ConfigError
from exactlog.core.security.client_properties import CLIENT_SECRET, TOKEN_URL, ClientProperties
from exactlog.pipeline import Connection
from exactlog.pipeline.read.kafka_connector import java_properties
from tests.peers.apache_kafka import kafka_jars
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START
from tests.security.test_client_wiring import config_file, use_wal_and_journal
from tests.security.test_tokens import token_broker
from tests.support.recorded_copies import checked_copies
from tests.support.waiting import wait_until

SHORT_SESSIONS = {"connections.max.reauth.ms": 2_000}
LOGIN = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "OAUTHBEARER"}


@pytest.fixture(scope="module")
def broker():
    with token_broker() as running:
        yield running


async def test_wal_and_journal_get_tokens_from_the_endpoint(broker):
    await use_wal_and_journal(f"kafka://{broker.bootstrap_servers}", broker.client_config())


async def test_client_replaces_a_token_that_the_test_clock_has_expired(broker):
    async with connect(
        f"kafka://{broker.bootstrap_servers}", ClientSettings(properties=broker.client_config())
    ) as client:
        before = await client.describe_cluster()
        broker.clock.advance_ms(61_000)

        assert await client.describe_cluster() == before


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_command_reads_a_token_file(broker, tmp_path, capsys, encoding):
    file = tmp_path / "my token"
    properties = config_file(tmp_path / "client", LOGIN | {TOKEN_URL: file.as_uri()})
    for claims, exit_code in (({}, 0), ({"aud": "other"}, 5)):
        token = broker.security.token(**claims)
        file.write_text(f"{token}\r\n", encoding)

        assert main(["topic", "list", "-b", broker.bootstrap_servers, "--command-config", str(properties)]) == exit_code
    output = "".join(capsys.readouterr())
    assert "aud is not" in output
    assert token not in output


async def test_wrong_client_secret_is_not_retried_or_shown(broker):
    settings = ClientSettings(properties=broker.client_config() | {CLIENT_SECRET: "wrong-s3cret"})
    with pytest.raises(AuthenticationError, match="401, invalid_client") as raised:
        async with connect(f"kafka://{broker.bootstrap_servers}", settings) as client:
            await client.describe_cluster()

    assert "s3cret" not in f"{raised.value} {settings!r}"


@pytest.mark.parametrize(
    "change",
    [
        {TOKEN_URL: ""},
        {TOKEN_URL: "token.txt"},
        {CLIENT_SECRET: ""},
        {"sasl.username": "a"},
        {"sasl.oauthbearer.extensions": "auth=x"},
    ],
)
def test_invalid_token_property_is_named(broker, change):
    with pytest.raises(ConfigError, match=next(iter(change))):
        ClientProperties(broker.client_config() | change)


def test_token_properties_survive_a_translation_for_java_and_back(broker):
    more = {CLIENT_SECRET: 'a"\\b', "sasl.oauthbearer.scope": "a b", "sasl.oauthbearer.extensions": "pool=1,zone=2"}
    connection = Connection.of(broker.client_config() | more)

    assert dict(ClientProperties(java_properties(connection))) == dict(connection.properties)


def login_counts(audit_file):
    """Count the successful and the failed logins of a stopped broker."""
    lines = [json.loads(line) for line in audit_file.read_text().splitlines()]
    return [sum(line.get("count", 1) for line in lines if line["event"] == kind) for kind in ("login", "login-failed")]


@pytest.mark.slow
def test_history_stays_clean_with_logins_of_two_seconds(tmp_path):
    (port,) = reserve_ports(1)
    config = {"listeners": f"SASL_PLAINTEXT://:0,PLAINTEXT://:{port}", "audit.log.file": str(tmp_path / "audit")}
    with (
        token_broker(SHORT_SESSIONS | config, lifetime_s=6) as broker,
        checked_copies(broker, tmp_path / "history", plaintext_port=port) as copies,
    ):
        for _ in range(2):
            copies.add({"heartbeat.interval.ms": 200})
        wait_until(lambda: copies.feeder.progress >= 100)

    logins, _ = login_counts(tmp_path / "audit")
    assert logins > 30


@pytest.mark.slow
async def test_python_clients_outlive_their_tokens():
    import kafka
    from kafka.net.sasl.oauth import AbstractTokenProvider as BlockingTokenProvider

    class AsyncTokens(AbstractTokenProvider):
        async def token(self):
            return broker.security.token()

    class Tokens(BlockingTokenProvider):
        def token(self):
            return broker.security.token()

    with token_broker(lifetime_s=2) as broker:
        broker.create_topic("orders")
        address = broker.bootstrap_servers
        options = {
            "bootstrap_servers": address,
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": "OAUTHBEARER",
            "enable_idempotence": True,
        }
        confluent = Producer(
            LOGIN
            | {
                "bootstrap.servers": address,
                "enable.idempotence": True,
                "oauth_cb": lambda _: (broker.security.token(), time.time() + 2),
            }
        )
        async with aiokafka.AIOKafkaProducer(sasl_oauth_token_provider=AsyncTokens(), **options) as asynchronous:
            with closing(kafka.KafkaProducer(sasl_oauth_token_provider=Tokens(), **options)) as blocking:
                for _ in range(10):
                    await asynchronous.send_and_wait("orders", b"a")
                    blocking.send("orders", b"b").get(60)
                    confluent.produce("orders", b"c")
                    assert confluent.flush(60) == 0
                    confluent.poll(0.5)

        assert b"".join(record.value for record in broker.records("orders")) == b"abc" * 10


@pytest.mark.peer
def test_java_renews_its_sessions_within_transactions(tmp_path):
    with skip_without_peer():
        java = ["java", *QUICK_START, "-cp", f"{kafka_jars()}/*"]
    with token_broker(SHORT_SESSIONS | {"audit.log.file": str(tmp_path / "audit")}) as broker:
        broker.create_topic("orders")
        properties = java_properties(Connection.of(broker.client_config()))
        file = config_file(tmp_path / "client", properties | {"bootstrap.servers": broker.bootstrap_servers})
        options = "--topic orders --num-records 70 --record-size 5 --throughput 10 --transaction-duration-ms 3000"
        allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={broker.security.token_url}"
        command = [
            *java,
            allowed,
            "org.apache.kafka.tools.ProducerPerformance",
            *options.split(),
            "--command-config",
            file,
        ]
        result = subprocess.run(command, capture_output=True, text=True, check=False, timeout=100)

        assert result.returncode == 0, result.stderr
        assert len(broker.records("orders", 70)) == 70
    logins, failures = login_counts(tmp_path / "audit")
    assert (logins > 3, failures) == (True, 0)
