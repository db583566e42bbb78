"""The settings of Apache Kafka are translated, rejected, or accepted with a notice, and tools can read them."""

from pathlib import Path

import pytest
from confluent_kafka import KafkaException, admin

from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.inert_keys import INERT_BROKER_KEYS
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.errors import ConfigError
from exactlog.core.text.decoding import InputError
from exactlog.core.text.properties import parse_properties
from exactlog.node.config import load_config
from exactlog.testing import Broker

COMBINED_NODE = """\
# The settings in the sample file of Kafka 4
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers=localhost:9093
listeners=PLAINTEXT://:9092,CONTROLLER://:9093
inter.broker.listener.name=PLAINTEXT
advertised.listeners=PLAINTEXT://localhost:9092,CONTROLLER://localhost:9093
controller.listener.names=CONTROLLER
listener.security.protocol.map=CONTROLLER:PLAINTEXT,PLAINTEXT:PLAINTEXT,SSL:SSL,SASL_PLAINTEXT:SASL_PLAINTEXT,SASL_SSL:SASL_SSL
num.network.threads=3
num.io.threads=8
socket.send.buffer.bytes=102400
socket.receive.buffer.bytes=102400
socket.request.max.bytes=104857600
log.dirs=kraft-combined-logs
num.partitions=1
num.recovery.threads.per.data.dir=1
offsets.topic.replication.factor=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
log.retention.hours=168
log.segment.bytes=1073741824
log.retention.check.interval.ms=300000
"""


@pytest.fixture
def properties(tmp_path):
    def write(text, encoding="utf-8"):
        path = tmp_path / "server.properties"
        path.write_bytes(text.encode(encoding))
        return path

    return write


def admin_of(broker):
    return admin.AdminClient({"bootstrap.servers": broker.bootstrap_servers, "log_level": 0})


def described(client, kind, name):
    (future,) = client.describe_configs([admin.ConfigResource(kind, name)]).values()
    return {key: entry.value for key, entry in future.result(60).items()}


def alter_broker(client, name, value):
    entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
    resource = admin.ConfigResource("broker", "1", incremental_configs=[entry])
    client.incremental_alter_configs([resource])[resource].result(60)


@pytest.mark.parametrize(("line_end", "encoding"), [("\n", "utf-8"), ("\r\n", "utf-8-sig"), ("\r\n", "utf-16")])
def test_kafkas_sample_file_loads(properties, line_end, encoding):
    config = load_config(properties(COMBINED_NODE.replace("\n", line_end), encoding))

    assert (config.data_dir, config.retention_ms) == (Path("kraft-combined-logs"), 168 * 3_600_000)
    assert [(listener.host, listener.port) for listener in config.client_listeners] == [("127.0.0.1", 9092)]
    assert dict(config.inert_settings)["num.io.threads"] == "8"


def test_properties_follow_javas_syntax():
    content = b"! note \\\n a : 1\nb 2\nc=x,\\\n   y\nd\\=e=C:\\\\t\\u00e9\\ud83d\\ude00\nf\ng=\xc3\xa9\na==3\nh=end\\"

    assert parse_properties(content) == {
        "a": ("=3", 9),
        "b": ("2", 3),
        "c": ("x,y", 4),
        "d=e": ("C:\\té😀", 6),
        "f": ("", 7),
        "g": ("é", 8),
        "h": ("end", 10),
    }
    with pytest.raises(InputError, match="line 2"):
        parse_properties(b"a=1\nlog.dirs=C:\\users")


def test_properties_in_latin_1_are_rejected_with_the_advice_to_save_them_as_utf_8(properties):
    with pytest.raises(ConfigError, match="line 2") as caught:
        load_config(properties("node.id=1\n# Zoë\n", "latin-1"))

    assert "UTF-8" in caught.value.hint


@pytest.mark.parametrize(
    ("settings", "retention_ms"),
    [
        ({"log.retention.hours": "-1"}, -1),
        ({"log.retention.hours": "1", "log.retention.minutes": "2"}, 120_000),
        ({"log.retention.ms": "3", "log.retention.minutes": "2"}, 3),
    ],
)
def test_smallest_time_unit_takes_precedence(settings, retention_ms):
    assert load_config(overrides=settings.items()).retention_ms == retention_ms


def test_variable_may_set_a_kafka_key():
    assert load_config(environment={"EXACTLOG_LOG_ROLL_HOURS": "1"}).topic_defaults.segment_ms == 3_600_000


def test_data_directory_of_kafka_is_rejected_unless_a_flag_replaces_it(properties, tmp_path):
    (tmp_path / "meta.properties").touch()
    file = properties(f"log.dirs={tmp_path}")

    with pytest.raises(ConfigError, match="Apache Kafka"):
        load_config(file)
    assert load_config(file, overrides=[("data.dir", "other")]).data_dir == Path("other")


@pytest.mark.parametrize(
    "line",
    [
        "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "ssl.keystore.password=hunter2",
        "sasl.jaas.config=hunter2",
        "listener.name.a.plain.sasl.jaas.config=hunter2",
        "security.inter.broker.protocol=SSL",
        "remote.log.storage.system.enable=true",
        "log.flush.interval.messages=1",
        "log.dirs=a,b",
        "num.io.threads=many",
        "broker.id=-5",
    ],
)
def test_setting_that_cannot_be_honoured_is_rejected_with_its_line(properties, line):
    with pytest.raises(ConfigError, match="line 2") as caught:
        load_config(properties(f"flush.mode=none\n{line}"))

    assert "hunter2" not in f"{caught.value} {caught.value.hint}"


def test_no_inert_key_is_a_key_of_the_broker():
    assert not INERT_BROKER_KEYS.keys() & {name for key in BROKER_CONFIG_KEYS for name in (key.name, *key.aliases)}


def test_tools_read_real_values_and_inert_settings_are_logged(tmp_path, caplog):
    settings = {"log.retention.hours": 2, "log.cleanup.policy": "compact", "offsets.topic.replication.factor": 3}
    with Broker(tmp_path, config=settings) as broker:
        client = admin_of(broker)
        topic = admin.NewTopic("t", config={"local.retention.ms": "5", "max.compaction.lag.ms": "5"})
        client.create_topics([topic])["t"].result(60)
        alter_broker(client, "num.io.threads", "3")
        alter_broker(client, "log.cleaner.min.compaction.lag.ms", "9")
        broker.stop()
        broker.restart()

        client = admin_of(broker)
        of_topic = {"cleanup.policy": "compact", "retention.ms": "7200000", "min.compaction.lag.ms": "9"}
        assert described(client, "topic", "t").items() >= of_topic.items()
        of_broker = {
            "log.retention.ms": "7200000",
            "log.retention.hours": "2",
            "log.dirs": str(tmp_path),
            "offsets.topic.replication.factor": "1",
            "num.io.threads": "3",
        }
        assert described(client, "broker", "1").items() >= of_broker.items()
    for name in ("offsets.topic.replication.factor", "num.io.threads", "local.retention.ms"):
        assert name in caplog.text
    assert "log.retention.hours" not in caplog.text


def test_topic_deletion_can_be_disabled_and_tiered_storage_is_rejected():
    with Broker(config={"delete.topic.enable": False}) as broker:
        client = admin_of(broker)
        broker.create_topic("t")
        for futures, code in (
            (client.delete_topics(["t"]), ErrorCode.TOPIC_DELETION_DISABLED),
            (
                client.create_topics([admin.NewTopic("t2", config={"remote.storage.enable": "true"})]),
                ErrorCode.INVALID_CONFIG,
            ),
        ):
            with pytest.raises(KafkaException) as caught:
                next(iter(futures.values())).result(60)
            assert caught.value.args[0].code() == code


@pytest.mark.peer
def test_every_setting_of_a_real_kafka_is_accepted_except_for_tls_and_sasl(apache_kafka):
    settings = described(admin_of(apache_kafka), "broker", "1")
    wanted = {
        name: text
        for name, text in settings.items()
        if not name.startswith(("ssl.", "sasl.", "delegation.token.secret"))
    }
    known = {name for key in BROKER_CONFIG_KEYS for name in (key.name, *key.aliases)} | INERT_BROKER_KEYS.keys()

    assert len(wanted) > 250
    assert wanted.keys() <= known
    given = {name: text for name, text in wanted.items() if text is not None}
    assert load_config(overrides=[*given.items(), ("in.memory", "true")]).offsets_topic_num_partitions == 50
