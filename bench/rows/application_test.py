"""A test of an application, on the test broker and on librdkafka's mock cluster."""

import statistics
from collections.abc import Callable
from typing import Any, Final

from confluent_kafka import Consumer, Producer

from bench.harness.rows import VALUE, MeasurementError, Row, Side, latencies_ms
from exactlog.testing import Broker

TIMEOUT_S: Final = 30


def _two_groups(address: str) -> None:
    """Pass an order to a billing group, and its invoice to a mailing group. The clients keep their default timing."""
    kafka: dict[str, Any] = {"bootstrap.servers": address}
    producer = Producer(kafka)
    for topic, group in (("orders", "billing"), ("invoices", "mailing")):
        producer.produce(topic, b"order-1")
        producer.flush(TIMEOUT_S)
        consumer = Consumer({**kafka, "group.id": group, "auto.offset.reset": "earliest"})
        consumer.subscribe([topic])
        record = consumer.poll(TIMEOUT_S)
        consumer.close()
        if record is None or record.value() != b"order-1":
            raise MeasurementError(f"group {group} did not receive its record")


def _on_exactlog() -> None:
    with Broker() as broker:
        _two_groups(broker.bootstrap_servers)


def _on_mock() -> None:
    owner = Producer({"test.mock.num.brokers": 1, "log_level": 3})
    [broker] = owner.list_topics(timeout=TIMEOUT_S).brokers.values()
    _two_groups(f"{broker.host}:{broker.port}")


def _timed(work: Callable[[], None]) -> Side:
    return lambda _: lambda seconds: {VALUE: statistics.median(latencies_ms(work, seconds))}


ROWS: Final = (
    Row(
        "fixture-test",
        "Start a broker and test two consumer groups",
        "ms",
        _timed(_on_exactlog),
        _timed(_on_mock),
        "librdkafka's mock, which delays each new group by 3 s",
    ),
)
