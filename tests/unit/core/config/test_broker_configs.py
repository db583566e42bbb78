import re
from pathlib import Path

import pytest

from exactlog.core.config.broker_configs import (
    BrokerConfig,
    LayeredBrokerConfig,
    UnknownConfig,
    describe_broker_config,
    describe_cluster_config,
    find_broker_config_key,
    parse_host_port,
    validate_broker_config,
)
from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.definition import (
    Between,
    ConfigSource,
    ConfigType,
    InvalidConfig,
    Parsed,
    format_config_value,
    parse_config_value,
)
from exactlog.core.config.topic_configs import KAFKA_TOPIC_DEFAULTS, TOPIC_CONFIG_KEYS

OF_THE_STORE = {"data.dir", "in.memory"}


@pytest.mark.parametrize("key", BROKER_CONFIG_KEYS, ids=lambda key: key.name)
def test_every_key_has_an_attribute_and_a_valid_default(key):
    if key.name not in OF_THE_STORE:
        assert getattr(BrokerConfig(), key.attribute) == key.default
    assert parse_config_value(key, format_config_value(key.default)) == Parsed(key.default)
    assert key.documentation


def test_every_attribute_has_a_key():
    keys = {key.attribute for key in BROKER_CONFIG_KEYS} - {"in_memory"}

    assert set(BrokerConfig.__struct_fields__) - {"inert_settings"} == keys


def test_no_two_keys_share_a_name():
    names = [name for key in BROKER_CONFIG_KEYS for name in (key.name, *key.aliases)]

    assert len(names) == len(set(names))


def test_bounds_apply_to_numbers_only():
    for key in BROKER_CONFIG_KEYS:
        if isinstance(key.valid, Between):
            assert key.type in {ConfigType.INT, ConfigType.LONG, ConfigType.DOUBLE}


def test_empty_config_gives_the_defaults_and_a_data_directory():
    assert validate_broker_config({}) == BrokerConfig(data_dir=Path("exactlog-data"))


def test_in_memory_overrides_the_data_directory():
    assert validate_broker_config({"in.memory": "true", "data.dir": "d"}) == BrokerConfig(data_dir=None)


def test_values_are_typed():
    config = validate_broker_config({"flush.mode": "none", "port": "0", "auto.create.topics.enable": "false"})

    assert isinstance(config, BrokerConfig)
    assert (config.flush_mode, config.port, config.auto_create_topics_enable) == ("none", 0, False)


@pytest.mark.parametrize(
    ("texts", "reason", "keys"),
    [
        (
            {"flush.mode": "always"},
            r"always .* flush\.mode: .* commit, interval, none$",
            ("flush.mode",),
        ),
        (
            {"port": "65536"},
            r"65536 .* port: .* 65535$",
            ("port",),
        ),
        (
            {"advertised": "localhost"},
            r"localhost .* advertised: .* HOST:PORT$",
            ("advertised",),
        ),
        (
            {"min_timeout_ms": "5000", "transaction.max.timeout.ms": "4000"},
            r"min_timeout_ms \(5000\) .* transaction\.max\.timeout\.ms \(4000\)",
            ("min_timeout_ms", "transaction.max.timeout.ms"),
        ),
    ],
)
def test_invalid_config_names_the_offending_keys(texts, reason, keys):
    invalid = validate_broker_config(texts)

    assert isinstance(invalid, InvalidConfig)
    assert re.search(reason, invalid.reason)
    assert invalid.keys == keys


def test_key_is_found_by_its_aliases():
    key = find_broker_config_key("transaction.max.timeout.ms")

    assert find_broker_config_key("max_timeout_ms") is key
    assert find_broker_config_key("log.segment.bytes") is find_broker_config_key("segment.bytes")


def test_unknown_key_gets_the_nearest_name_as_a_hint():
    unknown = find_broker_config_key("flushmode")
    assert isinstance(unknown, UnknownConfig)
    assert unknown.name == "flushmode"
    assert "flush.mode" in unknown.hint


def test_topics_take_their_defaults_from_the_broker():
    defaults = BrokerConfig(message_max_bytes=7, segment_bytes=100, retention_ms=1).topic_defaults

    assert (defaults.max_message_bytes, defaults.segment_bytes, defaults.retention_ms) == (7, 100, 1)
    assert BrokerConfig().topic_defaults == KAFKA_TOPIC_DEFAULTS


def test_broker_keys_match_the_topic_keys_that_they_default():
    for topic_key in TOPIC_CONFIG_KEYS:
        if topic_key.broker_key is not None:
            broker_key = find_broker_config_key(topic_key.broker_key)
            assert not isinstance(broker_key, UnknownConfig)
            assert (broker_key.type, broker_key.default, broker_key.valid) == (
                topic_key.type,
                topic_key.default,
                topic_key.valid,
            )


def test_description_distinguishes_set_values_from_defaults():
    layers = LayeredBrokerConfig(started_with=BrokerConfig(port=1, data_dir=Path("d")))
    entries = {entry.name: entry for entry in describe_broker_config(layers)}

    assert (entries["port"].value, entries["port"].source) == ("1", ConfigSource.STATIC_BROKER_CONFIG)
    assert [synonym.value for synonym in entries["port"].synonyms] == ["1", "9092"]
    assert (entries["host"].value, entries["host"].source) == ("127.0.0.1", ConfigSource.DEFAULT_CONFIG)
    assert (entries["data.dir"].value, entries["in.memory"].value) == ("d", "false")


def test_only_dynamic_keys_are_described_as_writable():
    entries = describe_broker_config(LayeredBrokerConfig(started_with=BrokerConfig()))

    assert {entry.name for entry in entries if not entry.is_read_only} == {
        "errors.deadletterqueue.auto.create.topics.enable",
        "errors.deadletterqueue.topic.name.prefix",
        "message.max.bytes",
        "segment.bytes",
        "retention.ms",
        "retention.bytes",
        "file.delete.delay.ms",
        "producer.id.expiration.ms",
    } | {key.broker_key for key in TOPIC_CONFIG_KEYS if key.broker_key is not None}


def test_every_topic_default_is_a_dynamic_key():
    dynamic = {key.name for key in BROKER_CONFIG_KEYS if key.is_dynamic}

    assert {key.broker_key for key in TOPIC_CONFIG_KEYS if key.broker_key is not None} <= dynamic


def test_narrowest_config_layer_wins():
    layers = LayeredBrokerConfig(
        started_with=BrokerConfig(retention_ms=1, segment_bytes=100, port=7),
        cluster={"retention.ms": "2", "segment.bytes": "200"},
        node={"retention.ms": "3"},
    )

    assert layers.in_force() == BrokerConfig(retention_ms=3, segment_bytes=200, port=7)


def test_layer_with_an_invalid_value_is_rejected():
    layers = LayeredBrokerConfig(started_with=BrokerConfig(), node={"retention.ms": "soon"})

    assert layers.in_force() == InvalidConfig(
        "Invalid value soon for configuration retention.ms: Not a number of type LONG", ("retention.ms",)
    )


def test_cluster_description_lists_only_cluster_settings():
    layers = LayeredBrokerConfig(
        started_with=BrokerConfig(retention_ms=1), cluster={"retention.ms": "2"}, node={"retention.ms": "3"}
    )

    (entry,) = describe_cluster_config(layers)

    assert (entry.name, entry.value, entry.source) == ("retention.ms", "2", ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG)
    assert len(entry.synonyms) == 1


def test_in_memory_broker_is_described_without_a_data_directory():
    described = describe_broker_config(LayeredBrokerConfig(started_with=BrokerConfig()))
    entries = {entry.name: entry.value for entry in described}

    assert (entries["data.dir"], entries["in.memory"]) == ("", "true")


@pytest.mark.parametrize(
    ("text", "address"),
    [
        ("localhost:9092", ("localhost", 9092)),
        ("[::1]:1", ("::1", 1)),
        ("::1:1", None),
        ("localhost", None),
        (":9092", None),
        ("h:0", None),
        ("h:65536", None),
        ("h:٣", None),
        ("h:-1", None),
    ],
)
def test_address_parses_as_host_and_port(text, address):
    assert parse_host_port(text) == address


@pytest.mark.parametrize("name", ["offsets.topic.placement", "transaction.state.log.placement", "zookeeper.connect"])
def test_foreign_key_is_not_mistaken_for_a_typo(name):
    assert find_broker_config_key(name) == UnknownConfig(name, "")


@pytest.mark.parametrize(
    ("name", "key", "unit"),
    [
        ("retention.hours", "retention.ms", "milliseconds"),
        ("log.retention.seconds", "log.retention.ms", "milliseconds"),
        ("offsets.retention.ms", "offsets.retention.minutes", "minutes"),
    ],
)
def test_key_in_another_time_unit_gets_a_hint_that_names_the_unit(name, key, unit):
    hint = find_broker_config_key(name).hint

    assert key in hint
    assert hint.endswith(f" {unit}.")
