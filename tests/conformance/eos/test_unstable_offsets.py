"""A second rebalance, while a dead member's transaction is still open, must not reset the group's offsets."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.broker.apis import offset_fetch
from exactlog.eos import Processor
from exactlog.testing import Broker
from tests.support.waiting import wait_until

RETRY_S = 1.5
"""librdkafka repeats its request at least once a second, and only that response makes it reset its position."""


@pytest.fixture
def broker():
    with Broker() as broker:
        for order in "0123":
            broker.produce("orders", order)
        broker.create_topic("other")
        yield broker


@pytest.fixture
def config(broker):
    return {**broker.client_config(), "log_level": 0, "heartbeat.interval.ms": 100, "auto.offset.reset": "earliest"}


@pytest.fixture
def dead_producer(broker, config):
    """A producer with an open transaction that would move the group from offset 2 to 3."""
    producer = Producer({**broker.client_config(), "log_level": 0, "transactional.id": "dead"})
    with closing(Consumer(config | {"group.id": "billing"})) as consumer:
        consumer.commit(offsets=[TopicPartition("orders", 0, 2)], asynchronous=False)
        producer.init_transactions()
        producer.begin_transaction()
        producer.send_offsets_to_transaction([TopicPartition("orders", 0, 3)], consumer.consumer_group_metadata())
    return producer


def rebalance_and_abort(broker, config, dead_producer):
    broker.wait_for_assignment("billing")
    time.sleep(RETRY_S)  # the pauses between its requests grow, until the rebalance fits into one
    with closing(Consumer(config | {"group.id": "billing"})) as newcomer:
        newcomer.subscribe(["other"])
        deadline = time.monotonic() + RETRY_S
        while time.monotonic() < deadline:
            newcomer.poll(0.05)
        dead_producer.abort_transaction()


def test_plain_consumer_starts_at_the_committed_offset(broker, config, dead_producer):
    with closing(Consumer(config | {"group.id": "billing"})) as consumer, ThreadPoolExecutor() as threads:
        consumer.subscribe(["orders"])
        first = threads.submit(wait_until, lambda: consumer.poll(0.05))
        rebalance_and_abort(broker, config, dead_producer)

        assert first.result().offset() == 2


def test_processor_starts_at_the_committed_offset_with_the_response_of_apache_kafka(
    broker, config, dead_producer, monkeypatch
):
    monkeypatch.setattr(offset_fetch, "_UNSTABLE", offset_fetch._NOTHING)

    def copy(order, transaction):
        transaction.send("invoices", order.value())

    processor = Processor(config, group="billing", topics=["orders"], handle=copy)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(processor.run)
        try:
            rebalance_and_abort(broker, config, dead_producer)
            broker.wait_until_consumed("billing", "orders")
        finally:
            processor.stop()
        running.result()

    assert [invoice.value for invoice in broker.records("invoices")] == [b"2", b"3"]
