"""A block rejects a confluent-kafka consumer that commits by itself, and the rejection loses no record."""

from contextlib import closing

import confluent_kafka
import pytest
from confluent_kafka import Consumer, DeserializingConsumer, Producer

from exactlog.eos import confluent_auto_commit, transaction_sync
from exactlog.errors import ConfigError
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, invoices, processor
from tests.support.waiting import TIMEOUT_S

broker = processors.broker


class Wrapper(Consumer):
    """Like a tracing agent's proxy, it derives from the class without being a client."""

    def __init__(self, inner):
        self.inner = inner

    def __getattribute__(self, name):
        return getattr(object.__getattribute__(self, "inner"), name)


def subscribed(broker, settings=(), kind=Consumer):
    group = {"group.id": "billing", "auto.offset.reset": "earliest", "log_level": 0}
    consumer = kind(broker.client_config() | group | dict(settings))
    consumer.subscribe(["orders"])
    return consumer


def bill(broker, consumer, orders):
    producer = Producer(broker.client_config() | {"transactional.id": "billing-1", "log_level": 0})
    with transaction_sync(producer, consumer, records=orders) as block:
        for order in orders:
            block.send("invoices", order.value())


@pytest.mark.parametrize("kind", [Consumer, DeserializingConsumer])
@pytest.mark.parametrize("settings", [{}, {"partition.assignment.strategy": "cooperative-sticky"}], ids=str)
def test_consumer_with_the_clients_defaults_is_rejected_each_time_and_its_close_commits_nothing(broker, kind, settings):
    with closing(subscribed(broker, settings | {"auto.commit.interval.ms": 3_600_000}, kind)) as consumer:
        for _ in range(2):
            with pytest.raises(ConfigError, match="auto-commit"):
                bill(broker, consumer, [consumer.poll(TIMEOUT_S)])

    processor(broker).run(follow=False)
    assert invoices(broker) == ORDERS


def test_timer_of_a_rejected_consumer_commits_nothing(broker):
    with closing(subscribed(broker, {"auto.commit.interval.ms": 300})) as consumer:
        # A timer that fires before the block must fail, because the block cannot prevent that commit.
        with broker.faults.fail("OffsetCommit", "GROUP_AUTHORIZATION_FAILED"), pytest.raises(ConfigError):
            bill(broker, consumer, [consumer.poll(TIMEOUT_S)])
        consumer.poll(TIMEOUT_S)

        with closing(subscribed(broker, {"group.id": "control", "auto.commit.interval.ms": 700})) as control:
            control.consume(5, TIMEOUT_S)
            broker.wait_until_consumed("control", "orders", timeout_s=TIMEOUT_S)  # so the quicker timer has fired too

    processor(broker).run(follow=False)
    assert invoices(broker) == ORDERS


@pytest.mark.parametrize("setting", ["enable.auto.commit", "enable.auto.offset.store"])
def test_consumer_that_commits_no_polled_offset_is_accepted(broker, setting):
    with closing(subscribed(broker, {setting: False})) as consumer:
        bill(broker, consumer, consumer.consume(5, TIMEOUT_S))

    assert invoices(broker) == ORDERS


def test_wrapper_is_not_inspected(broker):
    with closing(subscribed(broker)) as consumer:
        assert not confluent_auto_commit.disarm_auto_commit(Wrapper(consumer))


@pytest.mark.parametrize("version", ["2.12.0", "2.18.0", "2.60.0", "3.6.0"])
def test_untested_version_fails_a_block_with_a_consumer_and_still_runs_a_processor(broker, monkeypatch, version):
    monkeypatch.setattr(confluent_kafka, "__version__", version)
    with (
        closing(subscribed(broker, {"enable.auto.commit": False})) as consumer,
        pytest.raises(ConfigError, match=version),
    ):
        bill(broker, consumer, [consumer.poll(TIMEOUT_S)])

    processor(broker).run(follow=False)
    assert invoices(broker) == ORDERS


@pytest.mark.parametrize("version", ["2.12.1", "2.17.9"])
def test_tested_version_is_inspected(broker, monkeypatch, version):
    monkeypatch.setattr(confluent_kafka, "__version__", version)
    with closing(subscribed(broker)) as consumer:
        assert confluent_auto_commit.disarm_auto_commit(consumer)


def test_build_that_hides_librdkafka_is_rejected():
    with pytest.raises(ConfigError, match="auto-commit"):
        confluent_auto_commit._librdkafka("missing.so")
