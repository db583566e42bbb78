"""Transactional producers of three Python clients behind one interface. Any exception counts as a rejection."""

import asyncio
import contextlib
import threading

import aiokafka
import confluent_kafka
import kafka
from kafka.structs import OffsetAndMetadata, TopicPartition

from tests.support.waiting import wait_until

PATIENCE_S = 20
TIMEOUT_MS = 30_000


class ConfluentTransactions:
    """A transactional producer that uses confluent-kafka."""

    def __init__(self, address, transactional_id, *, timeout_ms=TIMEOUT_MS):
        self._producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": address,
                "transactional.id": transactional_id,
                "transaction.timeout.ms": timeout_ms,
                "log_level": 0,
                "reconnect.backoff.max.ms": 100,
            }
        )
        self._producer.init_transactions(PATIENCE_S)

    def begin(self):
        self._producer.begin_transaction()

    def send(self, topic, partition, value):
        """Send a record and wait for its acknowledgement."""
        errors = []
        self._producer.produce(
            topic, value, partition=partition, on_delivery=lambda error, _: errors.append(error) if error else None
        )
        self._producer.flush(PATIENCE_S)
        if errors:
            raise confluent_kafka.KafkaException(errors[0])

    def send_offset(self, topic, partition, offset, group):
        consumer = confluent_kafka.Consumer({"bootstrap.servers": "127.0.0.1:1", "group.id": group, "log_level": 0})
        try:
            position = confluent_kafka.TopicPartition(topic, partition, offset)
            self._producer.send_offsets_to_transaction([position], consumer.consumer_group_metadata(), PATIENCE_S)
        finally:
            consumer.close()

    def commit(self):
        self._producer.commit_transaction(PATIENCE_S)

    def abort(self):
        self._producer.abort_transaction(PATIENCE_S)

    def close(self):
        """Discard pending records, without ending an open transaction."""
        self._producer.purge()


class KafkaPythonTransactions:
    """A transactional producer that uses kafka-python."""

    def __init__(self, address, transactional_id, *, timeout_ms=TIMEOUT_MS):
        self._producer = kafka.KafkaProducer(
            bootstrap_servers=address, transactional_id=transactional_id, transaction_timeout_ms=timeout_ms
        )
        self._producer.init_transactions()

    def begin(self):
        self._producer.begin_transaction()

    def send(self, topic, partition, value):
        """Send a record and wait for its acknowledgement."""
        self._producer.send(topic, value, partition=partition).get(PATIENCE_S)

    def send_offset(self, topic, partition, offset, group):
        offsets = {TopicPartition(topic, partition): OffsetAndMetadata(offset, "", -1)}
        self._producer.send_offsets_to_transaction(offsets, group)

    def commit(self):
        self._producer.commit_transaction()

    def abort(self):
        self._producer.abort_transaction()

    def close(self):
        """Close the producer without waiting for pending requests."""
        sender = self._producer._sender
        try:
            self._producer.close(timeout=0)
        finally:
            sender.force_close()
            sender.join(PATIENCE_S)  # the sender thread closes the connections


class AiokafkaTransactions:
    """A transactional producer that uses aiokafka, on its own event loop."""

    def __init__(self, address, transactional_id, *, timeout_ms=TIMEOUT_MS):
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, daemon=True)
        self._thread.start()
        self._producer = self._do(self._start(address, transactional_id, timeout_ms))

    async def _start(self, address, transactional_id, timeout_ms):
        producer = aiokafka.AIOKafkaProducer(
            bootstrap_servers=address, transactional_id=transactional_id, transaction_timeout_ms=timeout_ms
        )
        await producer.start()
        return producer

    def _do(self, work):
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(PATIENCE_S)

    def begin(self):
        self._do(self._producer.begin_transaction())

    def send(self, topic, partition, value):
        """Send a record and wait for its acknowledgement."""
        self._do(self._producer.send_and_wait(topic, value, partition=partition))

    def send_offset(self, topic, partition, offset, group):
        offsets = {aiokafka.TopicPartition(topic, partition): offset}
        self._do(self._producer.send_offsets_to_transaction(offsets, group))

    def commit(self):
        self._do(self._producer.commit_transaction())

    def abort(self):
        self._do(self._producer.abort_transaction())

    def close(self):
        """Stop the producer and its event loop."""
        try:
            self._do(self._producer.stop())
        finally:
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()


def consume(address, topic, *, isolation_level="read_committed", partitions=1):
    """Return all values of a topic that are currently visible at this isolation level, by partition."""
    found = [[] for _ in range(partitions)]
    with _reader(address, isolation_level) as consumer:
        consumer.assign(_places(topic, partitions))
        at_end = set()
        while len(at_end) < partitions:
            message = consumer.poll(PATIENCE_S)
            assert message is not None, "nothing came"
            if message.error() is not None:
                assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
                at_end.add(message.partition())
            else:
                found[message.partition()].append(message.value())
    return found


def consume_decided(address, topic, *, partitions=1):
    """Wait until every transaction in a topic has ended, and return the committed values by partition."""
    wait_for_stable_ends(address, topic, partitions=partitions, are_ends=True)
    return consume(address, topic, partitions=partitions)


def wait_for_stable_ends(address, topic, *, partitions=1, are_ends):
    """Wait until all partitions are stable up to their ends, or, if `are_ends` is false, until one is not."""
    with _reader(address, "read_committed") as stable, _reader(address, "read_uncommitted") as all_there_is:

        def ends(reader):
            return [reader.get_watermark_offsets(place, PATIENCE_S)[1] for place in _places(topic, partitions)]

        wait_until(lambda: (ends(stable) == ends(all_there_is)) is are_ends, timeout_s=PATIENCE_S)


def _places(topic, partitions):
    return [confluent_kafka.TopicPartition(topic, index, 0) for index in range(partitions)]


@contextlib.contextmanager
def _reader(address, isolation_level):
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": address,
            "group.id": "reader",
            "isolation.level": isolation_level,
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "log_level": 0,
        }
    )
    try:
        yield consumer
    finally:
        consumer.close()


def committed_offset(address, topic, partition, group):
    """Return a group's committed offset, or None."""
    consumer = confluent_kafka.Consumer({"bootstrap.servers": address, "group.id": group, "log_level": 0})
    try:
        (position,) = consumer.committed([confluent_kafka.TopicPartition(topic, partition)], timeout=PATIENCE_S)
    finally:
        consumer.close()
    return position.offset if position.offset >= 0 else None
