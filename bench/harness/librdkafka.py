"""Loads from confluent-kafka, the client that most Python applications use."""

import json
import multiprocessing
import random
import time
from concurrent.futures import ProcessPoolExecutor
from functools import cache, partial
from threading import Barrier
from typing import Final

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Message, Producer, TopicPartition

from bench.harness.loads import TIMEOUT_S, client_settings, create_topic, delete_topic, end_offset
from bench.harness.rows import LONGEST_WAIT, VALUE, Figures, MeasurementError, seconds_of
from bench.harness.systems import touch_memory

WORKERS: Final = 4
RECORDS_PER_TRANSACTION: Final = 10
_BACKLOG_PER_SECOND: Final = 10_000
"""The records for each worker. A worker that reaches their end stops early."""
_QUEUED_MAX: Final = 100_000  # the default of queue.buffering.max.messages
_PRODUCED_BYTES_PER_SECOND: Final = 500_000_000
"""More than any server has taken from `produce_orders`."""
_IN_FLIGHT: Final = 200
_RECORD: Final = b"x" * 100


def produce_singly(address: str, seconds: float) -> Figures:
    """Send each record in a Produce request of its own, with many requests in flight."""
    topic = create_topic(address)
    producer = Producer(client_settings(address) | {"batch.num.messages": 1, "linger.ms": 0})
    errors: list[KafkaError | None] = []

    def on_delivery(error: KafkaError | None, _: Message) -> None:
        errors.append(error)

    producer.produce(topic, _RECORD)
    producer.flush(TIMEOUT_S)
    began = time.perf_counter()
    while time.perf_counter() - began < seconds:
        for _ in range(_IN_FLIGHT - len(producer)):
            producer.produce(topic, _RECORD, on_delivery=on_delivery)
        producer.poll(0.1)
    if producer.flush(TIMEOUT_S) or any(errors):
        raise MeasurementError(f"not all records were delivered: {next(filter(None, errors), 'a timeout')}")
    rate = len(errors) / (time.perf_counter() - began)
    delete_topic(address, topic)
    return {VALUE: rate}


@cache
def _orders() -> list[bytes]:
    """Return JSON values of about 1 KiB. A batch holds each at most once, so they compress as real ones do."""
    chance = random.Random(1)
    orders = []
    for number in range(2_000):
        items = [
            {
                "sku": f"sku-{chance.randrange(10_000)}",
                "quantity": chance.randrange(9),
                "cents": chance.randrange(9_999),
            }
            for _ in range(19)
        ]
        orders.append(json.dumps({"order": number, "status": "placed", "items": items}).encode())
    return orders


def produce_orders(address: str, seconds: float, *, compression: str) -> Figures:
    """Produce to one partition at full speed."""
    topic, orders = create_topic(address), _orders()
    end_offset(address, topic)  # waits until the partition has a leader
    producer = Producer(client_settings(address) | {"compression.type": compression})
    producer.list_topics(topic, TIMEOUT_S)
    touch_memory(round(_PRODUCED_BYTES_PER_SECOND * seconds))
    count = 0
    began = time.perf_counter()
    while time.perf_counter() - began < seconds:
        for order in orders:
            producer.produce(topic, order)
        count += len(orders)
        producer.poll(0)
        while len(producer) + len(orders) > _QUEUED_MAX:
            producer.poll(0.01)
    producer.flush(TIMEOUT_S)
    rate = count / (time.perf_counter() - began)
    if (stored := end_offset(address, topic)) != count:
        raise MeasurementError(f"{stored} of {count} records were stored")
    delete_topic(address, topic)
    return {VALUE: rate}


def transform_exactly_once(address: str, seconds: float) -> Figures:
    """Run worker processes that each commit a few transformed records together with their offsets."""
    source = create_topic(address, partitions=WORKERS)
    target = create_topic(address, partitions=WORKERS)
    producer = Producer(client_settings(address) | {"enable.idempotence": True, "queue.buffering.max.messages": 0})
    for number in range(WORKERS * _backlog(seconds)):
        producer.produce(source, _RECORD, partition=number % WORKERS)
    if producer.flush(TIMEOUT_S):
        raise MeasurementError("the source records were not delivered")
    context = multiprocessing.get_context("spawn")
    with context.Manager() as manager, ProcessPoolExecutor(WORKERS, context) as pool:
        work = partial(_work, address, source, target, seconds=seconds, start=manager.Barrier(WORKERS))
        workers = list(pool.map(work, range(WORKERS)))
    delete_topic(address, source)
    delete_topic(address, target)
    return {VALUE: sum(each[VALUE] for each in workers), LONGEST_WAIT: max(each[LONGEST_WAIT] for each in workers)}


def _backlog(seconds: float) -> int:
    return round(_BACKLOG_PER_SECOND * seconds)


def _work(address: str, source: str, target: str, partition: int, *, seconds: float, start: Barrier) -> Figures:
    """Transform one partition, and return the transactions a second."""
    consumer = Consumer(client_settings(address) | {"group.id": source, "enable.auto.commit": False})
    consumer.assign([TopicPartition(source, partition, OFFSET_BEGINNING)])
    producer = Producer(client_settings(address) | {"transactional.id": f"{source}-{partition}"})
    producer.init_transactions(TIMEOUT_S)
    producer.list_topics(target, TIMEOUT_S)

    def commit_one() -> None:
        producer.begin_transaction()
        for message in consumer.consume(RECORDS_PER_TRANSACTION, TIMEOUT_S):
            if message.error():
                raise MeasurementError(f"a worker cannot consume: {message.error()}")
            producer.produce(target, (message.value() or b"").upper(), partition=partition)
        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), TIMEOUT_S)
        producer.commit_transaction(TIMEOUT_S)

    commit_one()  # the first one also finds the coordinators
    start.wait(TIMEOUT_S)
    count = 1
    longest_s = 0.0
    began = time.perf_counter()
    while time.perf_counter() - began < seconds and count < _backlog(seconds) // RECORDS_PER_TRANSACTION:
        longest_s = max(longest_s, seconds_of(commit_one))
        count += 1
    rate = (count - 1) / (time.perf_counter() - began)
    (committed,) = consumer.committed(consumer.assignment(), TIMEOUT_S)
    consumer.close()
    if committed.offset != count * RECORDS_PER_TRANSACTION:
        raise MeasurementError(f"{count} transactions committed the offset {committed.offset}")
    return {VALUE: rate, LONGEST_WAIT: longest_s * 1000}
