import pytest
from hypothesis import given
from hypothesis import strategies as st

from exactlog.core.config.broker_configs import BrokerConfig, LayeredBrokerConfig, describe_broker_config
from exactlog.core.config.definition import (
    Between,
    ConfigSource,
    ConfigType,
    InvalidConfig,
    Parsed,
    format_config_value,
    parse_config_value,
)
from exactlog.core.config.topic_configs import (
    EXTENSION_KEYS,
    KAFKA_TOPIC_DEFAULTS,
    TOPIC_CONFIG_KEYS,
    TopicConfig,
    describe_topic_config,
    validate_topic_config,
)


def reason_of(overrides):
    invalid = validate_topic_config(overrides)
    assert isinstance(invalid, InvalidConfig)
    return str(invalid)


def test_no_overrides_give_kafkas_defaults():
    assert validate_topic_config({}) == KAFKA_TOPIC_DEFAULTS


@pytest.mark.parametrize("key", TOPIC_CONFIG_KEYS, ids=lambda key: key.name)
def test_every_key_has_an_attribute_and_a_valid_default(key):
    assert getattr(KAFKA_TOPIC_DEFAULTS, key.attribute) == key.default
    assert parse_config_value(key, format_config_value(key.default)) == Parsed(key.default)


def test_every_attribute_has_a_key():
    attributes = set(TopicConfig.__struct_fields__) - {"overrides"}

    assert attributes == {key.attribute for key in (*TOPIC_CONFIG_KEYS, *EXTENSION_KEYS)}


def test_overrides_are_typed_and_kept_as_given():
    config = validate_topic_config(
        {"segment.bytes": " 1024", "cleanup.policy": "compact, delete", "preallocate": "TRUE", "retention.ms": "-1"}
    )

    assert isinstance(config, TopicConfig)
    assert (config.segment_bytes, config.cleanup_policy, config.preallocate) == (1024, ("compact", "delete"), True)
    assert config.overrides["segment.bytes"] == " 1024"
    assert config.index_interval_bytes == KAFKA_TOPIC_DEFAULTS.index_interval_bytes


def test_unset_keys_use_the_broker_defaults():
    config = validate_topic_config({"segment.bytes": "1024"}, defaults=TopicConfig(segment_bytes=99, retention_ms=5))

    assert isinstance(config, TopicConfig)
    assert (config.segment_bytes, config.retention_ms) == (1024, 5)


def test_unknown_key_is_rejected_with_the_nearest_name():
    reason = reason_of({"retention.millis": "1"})
    assert "Unknown topic config name: retention.millis" in reason
    assert "retention.ms" in reason


@pytest.mark.parametrize(
    ("name", "text", "fault"),
    [
        ("retention.ms", "-2", "Value must be at least -1"),
        ("segment.bytes", "13", "Value must be at least 14"),
        ("max.message.bytes", "2147483648", "Not a number of type INT"),
        ("cleanup.policy", "archive", "String must be one of: compact, delete"),
        ("message.timestamp.type", "createtime", "String must be one of: CreateTime, LogAppendTime"),
        ("min.cleanable.dirty.ratio", "1.5", "Value must be no more than 1"),
        ("min.insync.replicas", "0", "Value must be at least 1"),
        ("unclean.leader.election.enable", "yes", "Expected value to be either true or false"),
    ],
)
def test_invalid_value_is_rejected_with_kafkas_message(name, text, fault):
    assert reason_of({name: text}) == f"Invalid value {text} for configuration {name}: {fault}"


def test_min_compaction_lag_above_the_max_is_rejected():
    assert reason_of({"min.compaction.lag.ms": "11", "max.compaction.lag.ms": "10"}) == (
        "conflict topic config setting min.compaction.lag.ms (11) > max.compaction.lag.ms (10)"
    )


def described(config, **kwargs):
    return {entry.name: entry for entry in describe_topic_config(config, **kwargs)}


def test_default_value_is_described_with_the_default_source():
    entry = described(KAFKA_TOPIC_DEFAULTS)["retention.ms"]

    assert (entry.value, entry.source, entry.type) == ("-1", ConfigSource.DEFAULT_CONFIG, ConfigType.LONG)
    assert not entry.is_read_only
    assert not entry.is_sensitive
    assert [synonym.source for synonym in entry.synonyms] == [ConfigSource.DEFAULT_CONFIG]


def test_override_lists_its_synonyms_in_order_of_precedence():
    defaults = TopicConfig(max_message_bytes=2000)
    config = validate_topic_config({"max.message.bytes": "1000"}, defaults=defaults)
    assert isinstance(config, TopicConfig)

    broker = describe_broker_config(LayeredBrokerConfig(started_with=BrokerConfig(message_max_bytes=2000)))
    entry = described(config, broker=broker)["max.message.bytes"]

    assert (entry.value, entry.source) == ("1000", ConfigSource.TOPIC_CONFIG)
    assert [(synonym.name, synonym.value, synonym.source) for synonym in entry.synonyms] == [
        ("max.message.bytes", "1000", ConfigSource.TOPIC_CONFIG),
        ("message.max.bytes", "2000", ConfigSource.STATIC_BROKER_CONFIG),
        ("message.max.bytes", "1048588", ConfigSource.DEFAULT_CONFIG),
    ]


def test_broker_setting_is_described_with_the_static_source():
    broker = describe_broker_config(LayeredBrokerConfig(started_with=BrokerConfig(retention_ms=5)))

    entry = described(TopicConfig(retention_ms=5), broker=broker)["retention.ms"]

    assert (entry.value, entry.source) == ("5", ConfigSource.STATIC_BROKER_CONFIG)


def test_dynamic_broker_setting_is_described_with_the_dynamic_source():
    layers = LayeredBrokerConfig(
        started_with=BrokerConfig(retention_ms=5), cluster={"retention.ms": "6"}, node={"retention.ms": "7"}
    )

    entry = described(TopicConfig(retention_ms=7), broker=describe_broker_config(layers))["retention.ms"]

    assert [(synonym.value, synonym.source) for synonym in entry.synonyms] == [
        ("7", ConfigSource.DYNAMIC_BROKER_CONFIG),
        ("6", ConfigSource.DYNAMIC_DEFAULT_BROKER_CONFIG),
        ("5", ConfigSource.STATIC_BROKER_CONFIG),
        ("-1", ConfigSource.DEFAULT_CONFIG),
    ]
    assert (entry.value, entry.source) == ("7", ConfigSource.DYNAMIC_BROKER_CONFIG)


def test_ignored_key_is_documented_as_having_no_effect():
    entries = described(KAFKA_TOPIC_DEFAULTS)

    assert "no effect" in entries["preallocate"].documentation
    assert "no effect" not in entries["segment.bytes"].documentation


@given(st.data())
def test_described_values_can_be_set_again(data):
    keys = data.draw(st.lists(st.sampled_from(TOPIC_CONFIG_KEYS), unique=True))
    keys = [key for key in keys if not key.name.endswith(".level")]  # their ranges are small
    numbers = {key.name: str(data.draw(st.integers(14, 2**31 - 9))) for key in keys if type(key.default) is int}
    config = validate_topic_config(numbers | {"max.compaction.lag.ms": str(2**62)})
    assert isinstance(config, TopicConfig)

    shown = {entry.name: entry.value for entry in describe_topic_config(config)}
    again = validate_topic_config(shown)

    assert isinstance(again, TopicConfig)
    assert all(getattr(again, key.attribute) == getattr(config, key.attribute) for key in TOPIC_CONFIG_KEYS)


def test_bounds_apply_to_numbers_only():
    for key in TOPIC_CONFIG_KEYS:
        if isinstance(key.valid, Between):
            assert key.type in {ConfigType.INT, ConfigType.LONG, ConfigType.DOUBLE}
