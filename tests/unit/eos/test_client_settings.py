"""The settings of a processor's consumer depend on the group protocol and on the version of librdkafka."""

import pytest

from exactlog.eos.processing.settings import client_settings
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


def test_eager_strategy_is_rejected_with_the_consumer_protocol():
    with pytest.raises(ConfigError, match=f"{STRATEGY}=range"):
        consumer_settings(LIBRDKAFKA_2_8, {STRATEGY: "range"})
