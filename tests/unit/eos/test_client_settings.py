"""The settings of a processor's consumer depend on the group protocol."""

import pytest

from exactlog.eos.runtime.settings import client_settings


def consumer_settings(overrides):
    config = {"bootstrap.servers": "127.0.0.1:9092", "group.protocol": "consumer"} | overrides
    return client_settings(config, group="billing", name="a").consumer


@pytest.mark.parametrize(
    ("overrides", "idle_ms"),
    [({}, 60_500), ({"fetch.wait.max.ms": "90000"}, 150_000), ({"connections.max.idle.ms": 0}, 0)],
)
def test_classic_consumer_replaces_a_connection_after_a_minute_of_unexpected_silence(overrides, idle_ms):
    settings = consumer_settings({"group.protocol": "classic"} | overrides)
    assert settings["connections.max.idle.ms"] == idle_ms


@pytest.mark.parametrize(
    ("key", "default", "own"),
    [("socket.keepalive.enable", True, False), ("socket.connection.setup.timeout.ms", 10_000, 45_000)],
)
def test_every_client_gets_a_connection_default_unless_the_user_sets_it(key, default, own):
    for overrides, expected in (({}, default), ({key: own}, own)):
        config = {"bootstrap.servers": "127.0.0.1:9092"} | overrides
        clients = client_settings(config, group="billing", name="a")
        assert [each[key] for each in clients] == [expected] * 3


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
    settings = consumer_settings(overrides | {"group.protocol": "classic"})

    assert settings.get("fetch.max.bytes") == fetch_bytes
