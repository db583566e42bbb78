"""`wait_until_consumed`, `wait_for_assignment`, and the wait of `records` for markers."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition

from exactlog.testing import AsyncBroker, Broker
from exactlog.testing.faults import armed
from tests.support.waiting import TIMEOUT_S, wait_until


@pytest.fixture
def broker(exactlog_own_broker):
    exactlog_own_broker.create_topic("orders", partitions=2)
    return exactlog_own_broker


def commit(broker, offset):
    with Consumer({**broker.client_config(), "group.id": "billing"}) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, offset)], asynchronous=False)


def open_transaction(broker, topic):
    producer = Producer({**broker.client_config(), "transactional.id": "shop"})
    producer.init_transactions(TIMEOUT_S)
    producer.begin_transaction()
    producer.produce(topic, b"order", partition=0)
    assert producer.flush(TIMEOUT_S) == 0
    return producer


@pytest.mark.parametrize("config", [{"in.memory": True}, {"commit.engine": "files"}], ids=["memory", "files"])
def test_records_include_a_committed_transaction_whose_marker_is_late(tmp_path, config):
    with Broker(None if "in.memory" in config else tmp_path, config=config) as broker:
        producer = open_transaction(broker, "orders")
        with armed("txn.marker.before", OSError("the marker needs a second attempt")):
            producer.commit_transaction()

            assert [record.value for record in broker.records("orders")] == [b"order"]


def test_uncommitted_record_is_awaited_but_markers_and_aborted_records_are_not(broker):
    broker.produce("orders", "first", partition=0)
    open_transaction(broker, "orders").commit_transaction()
    open_transaction(broker, "orders").abort_transaction()
    commit(broker, 1)
    with pytest.raises(TimeoutError, match="orders-0 is committed up to offset 1"):
        broker.wait_until_consumed("billing", "orders", timeout_s=0.1)

    commit(broker, 2)
    broker.restart()

    broker.wait_until_consumed("billing", ["orders"])


def test_open_transaction_is_awaited_and_is_aborted_when_advance_returns(broker):
    open_transaction(broker, "invoices")
    with pytest.raises(TimeoutError, match="shop is open"):
        broker.wait_until_consumed("billing", "orders", timeout_s=0)

    broker.clock.advance_ms(120_000)

    broker.wait_until_consumed("billing", "orders", timeout_s=0)


async def test_mistyped_names_are_reported(caplog):
    async with await AsyncBroker().start() as broker:
        with pytest.raises(TimeoutError, match="odrers does not exist"):
            await broker.wait_until_consumed("billing", "odrers", timeout_s=0)
        with pytest.raises(TimeoutError, match="0 members"):
            await broker.wait_for_assignment("billing", timeout_s=0)
        assert await broker.records("odrers") == []
        assert "odrers" in caplog.text


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_consumer_that_starts_at_the_end_gets_a_record_produced_after_the_wait(broker, protocol):
    broker.faults.delay("OffsetFetch", 300)
    settings = {**broker.client_config(), "group.id": "billing", "group.protocol": protocol}
    with Consumer(settings) as consumer, ThreadPoolExecutor() as thread:
        consumer.subscribe(["orders"])
        polled = thread.submit(consumer.poll, TIMEOUT_S)

        broker.wait_for_assignment("billing")
        broker.produce("orders", "new")

        assert polled.result().value() == b"new"
        with pytest.raises(TimeoutError, match="for 2 members"):
            broker.wait_for_assignment("billing", members=2, timeout_s=0)


@pytest.mark.slow
def test_share_group_is_awaited(broker):
    with ShareConsumer({**broker.client_config(), "group.id": "billing"}) as consumer:
        consumer.subscribe(["orders"])
        consumer.poll(0.1)
        broker.wait_for_assignment("billing")
        broker.produce("orders", "new")
        wait_until(lambda: consumer.poll(0.1))
        with pytest.raises(TimeoutError):
            broker.wait_until_consumed("billing", "orders", timeout_s=0)

        consumer.commit_sync()

        broker.wait_until_consumed("billing", "orders")
