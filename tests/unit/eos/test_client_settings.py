"""The settings of a processor's consumer depend on the group protocol and on the version of librdkafka."""

import pytest

from exactlog.eos.runtime.settings import client_settings
from exactlog.errors import ConfigError

LIBRDKAFKA_2_8 = 0x020800FF
LIBRDKAFKA_2_10 = 0x020A00FF
STRATEGY = "partition.assignment.strategy"


def consumer_settings(librdkafka, overrides):
    config = {"bootstrap.servers": "127.0.0.1:9092", "group.protocol": "consumer"} | overrides
    return client_settings(config, group="billing", name="a", librdkafka=librdkafka).consumer


@pytest.mark.parametrize(
    ("librdkafka", "overrides", "strategy"),
    [
        (LIBRDKAFKA_2_8, {}, "cooperative-sticky"),
        (LIBRDKAFKA_2_8, {"group.remote.assignor": "range"}, None),
        (LIBRDKAFKA_2_8, {"group.protocol": "classic"}, None),
        (LIBRDKAFKA_2_8, {"group.protocol": "CLASSIC"}, None),
        (LIBRDKAFKA_2_10, {}, None),
    ],
)
def test_strategy_is_set_only_where_the_consumer_protocol_would_rebalance_eagerly(librdkafka, overrides, strategy):
    assert consumer_settings(librdkafka, overrides).get(STRATEGY) == strategy


@pytest.mark.parametrize(
    ("overrides", "idle_ms"),
    [({}, 60_500), ({"fetch.wait.max.ms": "90000"}, 150_000), ({"connections.max.idle.ms": 0}, 0)],
)
def test_classic_consumer_replaces_a_connection_after_a_minute_of_unexpected_silence(overrides, idle_ms):
    settings = consumer_settings(LIBRDKAFKA_2_10, {"group.protocol": "classic"} | overrides)
    assert settings["connections.max.idle.ms"] == idle_ms


@pytest.mark.parametrize(
    ("key", "default", "own"),
    [("socket.keepalive.enable", True, False), ("socket.connection.setup.timeout.ms", 10_000, 45_000)],
)
def test_every_client_gets_a_connection_default_unless_the_user_sets_it(key, default, own):
    for overrides, expected in (({}, default), ({key: own}, own)):
        config = {"bootstrap.servers": "127.0.0.1:9092"} | overrides
        clients = client_settings(config, group="billing", name="a", librdkafka=LIBRDKAFKA_2_10)
        assert [each[key] for each in clients] == [expected] * 3


def test_eager_strategy_is_rejected_with_the_consumer_protocol():
    with pytest.raises(ConfigError, match=f"{STRATEGY}=range"):
        consumer_settings(LIBRDKAFKA_2_8, {STRATEGY: "range"})


@pytest.mark.parametrize(
    ("overrides", "fetch_bytes"),
    [
        ({}, 4 * 2**20),
        ({"fetch.max.bytes": 2**25}, 2**25),
        ({"message.max.bytes": 2**25}, None),
        ({"receive.message.max.bytes": 2**21}, None),
        ({"max.partition.fetch.bytes": 2**25}, None),
        ({"queued.max.messages.kbytes": 1024}, None),
    ],
)
def test_fetch_is_limited_unless_the_user_sets_a_size(overrides, fetch_bytes):
    settings = consumer_settings(LIBRDKAFKA_2_10, overrides | {"group.protocol": "classic"})

    assert settings.get("fetch.max.bytes") == fetch_bytes
