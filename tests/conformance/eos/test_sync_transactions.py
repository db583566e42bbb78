"""`transaction_sync` with confluent-kafka."""

import time
from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, SerializingProducer, TopicPartition
from confluent_kafka.serialization import IntegerSerializer, StringSerializer

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import AbortableError, FatalError, FencedError, transaction_sync
from exactlog.testing import Broker
from tests.conformance.eos.client_adapters import ALL, PATIENCE_S, QUIET, ConfluentFace, Shop
from tests.support.broker_fixtures import KAFKA_EXPIRY

pytestmark = pytest.mark.xdist_group("kafka")


@pytest.fixture(params=[ConfluentFace.name])
def face(bootstrap):
    """Use only confluent-kafka, because aiokafka has no blocking calls."""
    return ConfluentFace(bootstrap)


@pytest.fixture
def producer(shop, bootstrap):
    """A producer on which `init_transactions` has not been called."""
    return Producer({"bootstrap.servers": bootstrap, **QUIET, "transactional.id": shop.name})


@pytest.fixture
def consumer(shop, face, bootstrap):
    settings = {"group.id": shop.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer({"bootstrap.servers": bootstrap, **QUIET, **settings})) as consumer:
        consumer.subscribe([shop.orders])
        yield consumer


def invoice(shop, txn, messages):
    for message in messages:
        txn.send(shop.invoices, message.value(), key=b"k", headers=[("a", b"b")], partition=0)


def join(consumer):
    """Join the group by reading one record, then seek back to that record."""
    (first,) = read(consumer, 1)
    consumer.seek(TopicPartition(first.topic(), first.partition(), first.offset()))


def read(consumer, count=6):
    messages = []
    while len(messages) < count:
        messages += consumer.consume(count - len(messages), 0.1)
    return messages


def test_records_read_before_the_block_are_committed_with_its_output(shop: Shop, producer, consumer):
    for count in (4, 2):
        messages = read(consumer, count)
        with transaction_sync(producer, consumer, records=messages) as txn:
            invoice(shop, txn, messages)

    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


def test_interrupt_in_the_block_aborts_and_rewinds(shop, producer, consumer):
    first = read(consumer)

    def fail():
        with transaction_sync(producer, consumer, records=first) as txn:
            invoice(shop, txn, first)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        fail()
    second = read(consumer)
    with transaction_sync(producer, consumer, records=second) as txn:
        invoice(shop, txn, second)

    assert sorted(m.value() for m in second) == ALL
    assert shop.sent() == ALL


def test_run_repeats_the_work_after_an_abortable_error(shop, producer, consumer):
    attempts = []

    def work(txn):
        attempts.append(read(consumer))
        invoice(shop, txn, attempts[-1])
        txn.use_offsets({(each.topic(), each.partition()): each.offset() + 1 for each in attempts[-1]})
        if len(attempts) == 1:
            raise AbortableError("once more", kafka_error=ErrorCode.TRANSACTION_ABORTABLE)
        return "done"

    join(consumer)
    result = transaction_sync(producer, consumer, retries=1).run(work)

    assert result == "done"
    assert len(attempts) == 2
    assert shop.sent() == ALL


def test_fenced_producer_raises_fenced_error_at_the_end_of_the_block(shop, producer, bootstrap):
    def be_taken_over():
        with transaction_sync(producer) as txn:
            txn.send(shop.invoices, b"of the zombie")
            Producer({"bootstrap.servers": bootstrap, **QUIET, "transactional.id": shop.name}).init_transactions(
                PATIENCE_S
            )

    with pytest.raises(FencedError):
        be_taken_over()

    assert shop.sent() == []


def test_fenced_producer_raises_fenced_error_on_send(shop, producer, bootstrap):
    def go_on():
        with transaction_sync(producer) as txn:
            txn.send(shop.invoices, b"of the zombie")
            producer.flush()
            Producer({"bootstrap.servers": bootstrap, **QUIET, "transactional.id": shop.name}).init_transactions(
                PATIENCE_S
            )
            deadline = time.monotonic() + PATIENCE_S
            while time.monotonic() < deadline:
                txn.send(shop.invoices, b"more of it")
                time.sleep(0.01)

    with pytest.raises(FencedError, match="cannot send"):
        go_on()

    assert shop.sent() == []


def test_send_waits_while_the_producer_queue_is_full(shop, bootstrap):
    settings = {"transactional.id": shop.name, "queue.buffering.max.messages": 10}
    producer = Producer({"bootstrap.servers": bootstrap, **QUIET, **settings})

    with transaction_sync(producer) as txn:
        for _ in range(100):
            txn.send(shop.invoices, b"many")

    assert shop.sent() == [b"many"] * 100


def test_idle_producer_keeps_its_id_under_the_default_settings():
    with Broker() as broker:
        producer = Producer({**broker.client_config(), **QUIET, "transactional.id": "accounts"})
        for year in (b"2025", b"2026"):
            with transaction_sync(producer) as txn:
                txn.send("closings", year)
            broker.clock.advance_ms(365 * 86_400_000)

        assert [each.value for each in broker.records("closings")] == [b"2025", b"2026"]


def test_block_without_output_asks_for_a_new_producer_after_its_id_expired():
    with (
        Broker(config=KAFKA_EXPIRY) as broker,
        closing(
            Consumer({**broker.client_config(), **QUIET, "group.id": "filter", "enable.auto.commit": False})
        ) as consumer,
    ):
        broker.create_topic("orders")
        consumer.assign([TopicPartition("orders", 0)])
        producer = Producer({**broker.client_config(), **QUIET, "transactional.id": "filter"})
        producer.init_transactions(PATIENCE_S)
        broker.clock.advance_ms(8 * 86_400_000)

        with pytest.raises(FatalError) as raised, transaction_sync(producer, consumer) as txn:
            txn.use_offsets({("orders", 0): 0})

        assert raised.value.kafka_error is ErrorCode.INVALID_PRODUCER_ID_MAPPING


def test_block_with_output_names_its_expired_id_and_can_be_repeated():
    with Broker(config=KAFKA_EXPIRY | {"retention.ms": -1}) as broker:
        producer = Producer({**broker.client_config(), **QUIET, "transactional.id": "shop"})
        transaction_sync(producer).run(lambda txn: txn.send("orders", b"a"))
        broker.clock.advance_ms(8 * 86_400_000)

        with pytest.raises(AbortableError) as raised, transaction_sync(producer) as txn:
            txn.send("orders", b"b")
        transaction_sync(producer).run(lambda txn: txn.send("orders", b"b"))

        assert (raised.value.kafka_error, raised.value.retryable) == (ErrorCode.INVALID_PRODUCER_ID_MAPPING, True)
        assert [each.value for each in broker.records("orders")] == [b"a", b"b"]


@pytest.mark.parametrize("key", [None, "anna"])
def test_serializing_producer_serializes_the_key_and_the_value(key):
    serializers = {"key.serializer": StringSerializer(), "value.serializer": IntegerSerializer()}
    with Broker() as broker:
        producer = SerializingProducer({**broker.client_config(), **QUIET, **serializers, "transactional.id": "shop"})

        transaction_sync(producer).run(lambda txn: txn.send("orders", 7, key=key))

        assert [(each.key, each.value) for each in broker.records("orders")] == [(key and b"anna", b"\0\0\0\7")]


def test_send_after_a_rejected_record_names_the_rejection_and_the_producer_stays_usable(shop, producer):
    small = shop.judge.create_topic(f"{shop.name}-small", max_message_bytes=1_000)

    def send_too_much(txn):
        txn.send(small, bytes(5_000))
        producer.flush(PATIENCE_S)
        txn.send(small, b"fits")

    with pytest.raises(AbortableError) as raised:
        transaction_sync(producer).run(send_too_much)
    # The rejected record leaves a gap in the sequence numbers, which costs the next block one attempt.
    transaction_sync(producer, retries=1).run(lambda txn: txn.send(small, b"next"))

    assert (raised.value.kafka_error, raised.value.retryable) == (ErrorCode.MESSAGE_TOO_LARGE, False)
    assert shop.judge.values(small) == [b"next"]
