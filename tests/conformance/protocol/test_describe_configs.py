"""DescribeConfigs returns every configuration key of a topic or the broker, with its source."""

import pytest

from exactlog.core.config.broker_keys import BROKER_CONFIG_KEYS
from exactlog.core.config.definition import index_config_keys
from exactlog.core.config.kafka_settings import TRANSLATED
from exactlog.core.config.topic_configs import TOPIC_CONFIG_KEYS
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResource

TOPIC, BROKER, BROKER_LOGGER, CLIENT_METRICS, GROUP = 2, 4, 8, 16, 32
TOPIC_CONFIG, DEFAULT_CONFIG = 1, 5
EVERY_VERSION = range(5)


def describe(raw, *resources, version=4, **options):
    """Describe resources that are given as (type, name) or (type, name, keys)."""
    asked = tuple(
        DescribeConfigsResource(resource_type=kind, resource_name=name, configuration_keys=keys[0] if keys else None)
        for kind, name, *keys in resources
    )
    return raw.ask(DescribeConfigsRequest(resources=asked, **options), version).results


def settings_of(result):
    assert result.error_code == 0, result.error_message
    return {entry.name: entry for entry in result.configs}


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_topic_lists_every_key_and_marks_the_overridden_ones(raw, version):
    topic = raw.create_topic(retention_ms=1234)

    (result,) = describe(raw, (TOPIC, topic.name), version=version)

    settings = settings_of(result)
    assert set(settings) == {key.name for key in TOPIC_CONFIG_KEYS}
    assert settings["retention.ms"].value == "1234"
    if version == 0:
        assert not settings["retention.ms"].is_default
        assert settings["cleanup.policy"].is_default
    else:
        assert settings["retention.ms"].config_source == TOPIC_CONFIG
        assert settings["cleanup.policy"].config_source == DEFAULT_CONFIG
    if version >= 3:
        assert {entry.config_type for entry in settings.values()} >= {2, 3, 5}  # string, int, long


def test_only_the_requested_keys_are_returned(raw, topic):
    some, none = describe(raw, (TOPIC, topic.name, ("retention.ms", "no.such.key")), (TOPIC, topic.name, ("no",)))

    assert set(settings_of(some)) == {"retention.ms"}
    assert settings_of(none) == {}


@pytest.mark.parametrize("keys", [None, ()])
def test_null_or_empty_key_list_returns_all_keys(raw, topic, keys):
    of_topic, of_broker = describe(raw, (TOPIC, topic.name, keys), (BROKER, "1", keys))

    assert set(settings_of(of_topic)) == {key.name for key in TOPIC_CONFIG_KEYS}
    replication = {f"{name}.replication.factor" for name in ("default", "offsets.topic", "transaction.state.log")}
    assert set(settings_of(of_broker)) == {*index_config_keys(BROKER_CONFIG_KEYS), *TRANSLATED, *replication}


def test_broker_key_is_returned_under_the_requested_alias(raw):
    (result,) = describe(raw, (BROKER, "1", ("log.retention.ms", "retention.ms", "node.id", "no.such.key")))

    assert {name: entry.value for name, entry in settings_of(result).items()} == {
        "log.retention.ms": "-1",
        "retention.ms": "-1",
        "node.id": "1",
    }


def test_only_keys_that_need_a_restart_are_read_only(raw, topic):
    of_topic, of_broker = describe(raw, (TOPIC, topic.name), (BROKER, "1"))

    assert not any(entry.read_only for entry in settings_of(of_topic).values())
    assert {name for name, entry in settings_of(of_broker).items() if not entry.read_only} == {
        name for name, key in index_config_keys(BROKER_CONFIG_KEYS).items() if key.is_dynamic
    }


def test_synonyms_and_documentation_are_returned_on_request(raw):
    topic = raw.create_topic(retention_ms=1234)

    (plain,) = describe(raw, (TOPIC, topic.name))
    (full,) = describe(raw, (TOPIC, topic.name), include_synonyms=True, include_documentation=True)

    assert settings_of(plain)["retention.ms"].synonyms == ()
    assert settings_of(plain)["retention.ms"].documentation is None
    synonyms = settings_of(full)["retention.ms"].synonyms
    assert [(synonym.value, synonym.source) for synonym in synonyms] == [
        ("1234", TOPIC_CONFIG),
        ("-1", DEFAULT_CONFIG),
    ]
    assert settings_of(full)["retention.ms"].documentation


@pytest.mark.parametrize("version", EVERY_VERSION)
def test_broker_config_is_returned_under_its_node_id(raw, version):
    of_this_one, of_all = describe(raw, (BROKER, "1"), (BROKER, ""), version=version)

    assert settings_of(of_this_one)["flush.mode"].value == "commit"
    assert settings_of(of_all) == {}, "no cluster-wide default is set"


def test_each_resource_gets_its_own_result(raw, topic):
    """nisshi's compatibility findings: the DescribeConfigs response had no results."""
    results = describe(
        raw,
        (TOPIC, "no-such-topic"),
        (TOPIC, "in/valid"),
        (TOPIC, topic.name),
        (BROKER, "2"),
        (BROKER, "one"),
        (BROKER_LOGGER, "1"),
        (CLIENT_METRICS, "x"),
        (GROUP, "g"),
        (99, "x"),
    )

    assert [(result.resource_type, result.resource_name, ErrorCode(result.error_code)) for result in results] == [
        (TOPIC, "no-such-topic", ErrorCode.UNKNOWN_TOPIC_OR_PARTITION),
        (TOPIC, "in/valid", ErrorCode.INVALID_TOPIC_EXCEPTION),
        (TOPIC, topic.name, ErrorCode.NONE),
        (BROKER, "2", ErrorCode.INVALID_REQUEST),
        (BROKER, "one", ErrorCode.INVALID_REQUEST),
        (BROKER_LOGGER, "1", ErrorCode.INVALID_REQUEST),
        (CLIENT_METRICS, "x", ErrorCode.INVALID_REQUEST),
        (GROUP, "g", ErrorCode.NONE),
        (99, "x", ErrorCode.INVALID_REQUEST),
    ]
    assert all(result.configs == () for result in results if result.error_code)
