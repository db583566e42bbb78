"""The WAL, the event journal and Spark use an Apache Kafka with SASL_SSL, whose sessions expire."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest

from demo.ports import reserve_ports
from exactlog.client import AuthenticationError, ClientSettings, connect
from exactlog.client.wire.addresses import Address
from exactlog.client.wire.connection import WireConnection
from exactlog.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from exactlog.pipeline import Connection, copy_topics, export_parquet
from exactlog.testing import Security
from tests.peers.apache_kafka import ApacheKafka
from tests.peers.gate import skip_without_peer
from tests.peers.java_options import QUICK_START
from tests.pipeline.conftest import spark  # noqa: F401  a fixture
from tests.security.support import PASSWORD, SecureClient
from tests.security.test_client_wiring import SECRET, use_wal_and_journal
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.peer, pytest.mark.xdist_group("security-our-client"), pytest.mark.timeout(900)]

MODULES = "org.apache.kafka.common.security"
SESSION_S = 5


class KafkaWithTls(ApacheKafka):
    """The plaintext listener is for setting up, and `secure_port` has SASL_SSL."""

    java_options = QUICK_START

    def _server_properties(self, controller_port):
        (self.secure_port,) = reserve_ports(1)
        self.security = Security({"alice": PASSWORD})
        listeners = f"PLAINTEXT://127.0.0.1:{self.port},SECURE://127.0.0.1:{self.secure_port}"
        self._properties |= {
            "listeners": f"{listeners},CONTROLLER://127.0.0.1:{controller_port}",
            "advertised.listeners": listeners,
            "listener.security.protocol.map": "CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SECURE:SASL_SSL",
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": self.security.certificate("broker"),
            "sasl.enabled.mechanisms": "SCRAM-SHA-256,PLAIN",
            "listener.name.secure.scram-sha-256.sasl.jaas.config": f"{MODULES}.scram.ScramLoginModule required;",
            "listener.name.secure.plain.sasl.jaas.config": (
                f'{MODULES}.plain.PlainLoginModule required user_alice="{PASSWORD}";'
            ),
            "listener.name.secure.scram-sha-256.connections.max.reauth.ms": str(SESSION_S * 1000),
            "offsets.topic.num.partitions": "1",
            "transaction.state.log.num.partitions": "1",
        }
        return super()._server_properties(controller_port)

    @property
    def client_config(self):
        own = {"bootstrap.servers": f"127.0.0.1:{self.secure_port}", "sasl.mechanism": "SCRAM-SHA-256"}
        return self.security.client_config() | own


@pytest.fixture(scope="module")
def kafka():
    def can_log_in():
        with SecureClient(server.secure_port, server.security.ssl_context()) as client:
            return client.try_login("alice", PASSWORD).error_code == 0

    with ExitStack() as stack:
        with skip_without_peer():
            server = stack.enter_context(KafkaWithTls())
        with SecureClient(server.port) as admin:
            admin.add_users("alice")
        wait_until(can_log_in)
        yield server


async def list_topics(kafka, properties):
    settings = ClientSettings(properties=properties, deadline_ms=120_000)
    async with connect(f"kafka://127.0.0.1:{kafka.secure_port}", settings) as client:
        return await client.list_topics()


async def test_mismatches_are_named(kafka):
    tls = {"security.protocol": "SSL", "ssl.ca.location": kafka.security.ca_file}
    for properties, words in [
        ({}, "expects TLS"),
        (tls, "expects SASL"),
        (kafka.client_config | {"sasl.password": "wrong"}, "user name or password"),
        (kafka.client_config | {"sasl.mechanism": "SCRAM-SHA-512"}, "not enabled"),
    ]:
        with pytest.raises(AuthenticationError, match=words):
            await list_topics(kafka, properties)
    await list_topics(kafka, kafka.client_config | {"sasl.mechanism": "PLAIN"})


async def test_connection_outlives_its_session(kafka):
    settings = ClientSettings(properties=kafka.client_config, connect_timeout_ms=60_000, request_timeout_ms=60_000)
    connection = await WireConnection.open(Address("127.0.0.1", kafka.secure_port), settings)
    try:
        await asyncio.sleep(SESSION_S + 0.5)
        requests = [connection.request(MetadataRequest(), MetadataResponse, version=12) for _ in range(3)]
        assert [len(response.brokers) for response in await asyncio.gather(*requests)] == [1, 1, 1]
    finally:
        await connection.close()


async def test_wal_and_journal_work(kafka):
    await use_wal_and_journal(f"kafka://127.0.0.1:{kafka.secure_port}", kafka.client_config)


def test_spark_reads_and_writes_without_showing_the_password(kafka, spark, tmp_path, capfd):  # noqa: F811
    connection = Connection.of(kafka.client_config)
    options = {f"kafka.{name}": value for name, value in kafka.client_config.items()}
    with SecureClient(kafka.port) as admin:
        admin.create_topic("source")
        admin.create_topic("target")

    rows = spark.sql("SELECT 'placed' AS value")
    rows.write.format("exactlog").options(**options, topic="source").mode("append").save()
    copy_topics(
        spark,
        bootstrap=connection,
        to=connection,
        topics=["source"],
        target_topic="target",
        txn_app_id="copy",
        checkpoint=tmp_path / "copy",
    )
    stream = spark.readStream.format("exactlog").options(**options, subscribe="source", startingOffsets="earliest")
    writer = stream.load().select("value").writeStream.format("exactlog").options(**options, topic="target")
    query = writer.option("checkpointLocation", str(tmp_path / "stream")).trigger(availableNow=True).start()
    query.awaitTermination()
    export_parquet(spark, bootstrap=connection, topics=["target"], target=tmp_path / "export")
    read = spark.read.format("exactlog").options(**options, subscribe="target").load()
    assert [bytes(row.value) for row in read.collect()] == [b"placed"] * 2

    query.explain(extended=True)
    read.explain(extended=True)
    read.explain("formatted")
    executions = spark._jsparkSession.sharedState().statusStore().executionsList()  # the source of the UI's SQL tab
    plans = [executions.apply(index).physicalPlanDescription() for index in range(executions.size())]
    files = [file.read_text("latin-1") for file in tmp_path.rglob("*") if file.is_file()]
    assert plans
    assert files
    jvm = Path(f"/proc/{spark.sparkContext._gateway.proc.pid}/cmdline")
    command_line = jvm.read_text() if jvm.exists() else ""
    for text in (*plans, *files, str(query.recentProgress), *capfd.readouterr(), str(spark.conf.getAll), command_line):
        assert SECRET not in text
