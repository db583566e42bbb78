"""Sends the flights through a broker crash and reads them back, using an ordinary Kafka client."""

import time
from collections.abc import Sequence
from typing import Any, Final, NamedTuple

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from demo.flight_table import Flight
from demo.served_broker import ServedBroker
from demo.story import DemoFailedError, Story
from demo.waiting import SAMPLE_SECONDS, IdleTimer, wait_until

TOPIC = "flights"
PARTITIONS = 6
CLIENT_SECONDS_MAX = 30  # the timeout for a request
RECORDS_BETWEEN_POLLS = 500
RECORDS_PER_POLL = 10_000

# Broken connections are expected here, so hide the client's logs. Delivery reports show real failures.
SILENT: Final[dict[str, Any]] = {"log_level": 0, "error_cb": lambda _error: None}


def create_topic(broker: ServedBroker, name: str = TOPIC, *, partitions: int = PARTITIONS) -> None:
    """Create a topic with unlimited retention."""
    admin = AdminClient({"bootstrap.servers": broker.address} | SILENT)
    # The flights are from 2013, which is older than any retention that the broker may have.
    topic = NewTopic(name, num_partitions=partitions, replication_factor=1, config={"retention.ms": "-1"})
    created = admin.create_topics([topic])
    created[name].result(CLIENT_SECONDS_MAX)


class Crash(NamedTuple):
    """The producer's state when the broker was killed, and the broker's downtime."""

    acknowledged: int
    in_flight: int
    away_seconds: float


class Sender:
    """An idempotent producer that survives a broker crash."""

    def __init__(self, broker: ServedBroker, *, story: Story, total: int) -> None:
        self._broker = broker
        self._progress = story.progress("acknowledged", total=total)
        self._acknowledged = 0
        self._first_error: KafkaError | None = None
        self._producer = Producer(
            {
                "bootstrap.servers": broker.address,
                "enable.idempotence": True,
                "partitioner": "murmur2_random",  # like the Java client: by key, or random without one
                "linger.ms": 20,
                "reconnect.backoff.max.ms": 500,
            }
            | SILENT
        )

    def send(self, flights: Sequence[Flight]) -> None:
        """Queue flights for sending in the background.

        Raises:
            DemoFailedError: delivery of an earlier record failed.
        """
        for count, flight in enumerate(flights):
            while not self._try_send(flight):
                self._poll(0.05)  # the queue is full: wait for acknowledgements
            if count % RECORDS_BETWEEN_POLLS == 0:
                self._poll(0)

    def crash_broker(self) -> Crash:
        """Kill the broker while records are in flight, and restart it. The producer must recover by itself."""
        while self._acknowledged == 0:
            self._poll(0.05)
        crash_at, acknowledged, in_flight = time.monotonic(), self._acknowledged, len(self._producer)
        self._broker.kill()
        self._broker.start()
        return Crash(acknowledged, in_flight, time.monotonic() - crash_at)

    def finish(self) -> None:
        """Wait until every record is acknowledged.

        Raises:
            DemoFailedError: a delivery failed, or the broker does not respond.
        """
        wait_until(lambda: len(self._producer) == 0, "the last acknowledgements", lambda: self._poll(0))
        self._progress.done(self._acknowledged)

    def _try_send(self, flight: Flight) -> bool:
        try:
            self._producer.produce(TOPIC, key=flight.key, value=flight.value, on_delivery=self._on_delivery)
        except BufferError:
            return False
        return True

    def _poll(self, seconds: float) -> None:
        self._producer.poll(seconds)
        self._progress.reached(self._acknowledged)
        if self._first_error is not None:
            raise DemoFailedError(f"the producer failed to deliver a record: {self._first_error}")

    def _on_delivery(self, error: KafkaError | None, _message: Message) -> None:
        if error is None:
            self._acknowledged += 1
        elif self._first_error is None:
            self._first_error = error


def read_back(broker: ServedBroker, *, story: Story) -> list[list[Flight]]:
    """Return all records of each partition in offset order, without removing duplicates.

    Raises:
        DemoFailedError: the broker stops responding, or the offsets have a gap.
    """
    consumer = Consumer({"bootstrap.servers": broker.address, "group.id": "demo", "enable.auto.commit": False} | SILENT)
    try:
        parts = [TopicPartition(TOPIC, partition, 0) for partition in range(PARTITIONS)]
        ends = [consumer.get_watermark_offsets(part, timeout=CLIENT_SECONDS_MAX)[1] for part in parts]
        consumer.assign(parts)
        return _read_to(ends, consumer=consumer, story=story)
    finally:
        consumer.close()


def _read_to(ends: Sequence[int], *, consumer: Consumer, story: Story) -> list[list[Flight]]:
    total = sum(ends)
    progress = story.progress("read back", total=total)
    partitions: list[list[Flight]] = [[] for _ in ends]
    count = 0
    timer = IdleTimer()
    while count < total:
        messages = consumer.consume(min(RECORDS_PER_POLL, total - count), timeout=SAMPLE_SECONDS)
        if not messages:
            timer.check(f"the last {total - count:,} of {total:,} records")
        for message in messages:
            _take(message, partitions)
        count += len(messages)
        progress.reached(count)
    progress.done(count)
    return partitions


def _take(message: Message, partitions: list[list[Flight]]) -> None:
    if message.error() is not None:
        raise DemoFailedError(f"reading failed: {message.error()}")
    partition, offset, value = message.partition(), message.offset(), message.value()
    assert partition is not None and offset is not None and value is not None  # noqa: PT018  a record has them all
    if offset != len(partitions[partition]):
        raise DemoFailedError(f"{TOPIC}-{partition} jumps from offset {len(partitions[partition]) - 1} to {offset}")
    partitions[partition].append(Flight(message.key(), value))
