"""Idempotent producers that keep retrying through broker failures, and checks of what they stored."""

import time
from collections import defaultdict

from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.core.model.topic_name import CONSUMER_OFFSETS
from exactlog.storage.deltalog.table_reader import find_tables, open_table

PATIENCE_S = 60


class IdempotentLoad:
    """The producers of one topic, and the acknowledgements that they received.

    Args:
        in_flight_max: the maximum number of unacknowledged messages per producer.
        batch_size: the maximum number of messages per batch.
    """

    def __init__(self, address, topic, *, partitions, producers, in_flight_max=2_000, batch_size=50):
        self.topic = topic
        self.partitions = partitions
        self.errors = []
        self.sent = [0] * producers
        self.acknowledged = {}  # (producer, number) -> (partition, offset)
        self._in_flight_max = in_flight_max
        self._producers = [Producer(self._config(address, batch_size)) for _ in range(producers)]

    def _config(self, address, batch_size):
        return {
            "bootstrap.servers": address,
            "enable.idempotence": True,
            "linger.ms": 1,
            "batch.num.messages": batch_size,
            "message.timeout.ms": 0,  # retry forever
            "reconnect.backoff.ms": 20,
            "reconnect.backoff.max.ms": 100,
            "retry.backoff.ms": 20,
            "retry.backoff.max.ms": 100,
            "error_cb": self._on_error,
            "log_level": 0,
        }

    def _on_error(self, error):
        if error.fatal():
            self.errors.append(error)

    def _on_delivery(self, error, message):
        key = tuple(int(part) for part in message.value().split(b":")[:2])
        if error is not None:
            self.errors.append((key, error))
        else:
            assert key not in self.acknowledged, "told twice"
            self.acknowledged[key] = message.partition(), message.offset()

    def go_on(self, *, until, is_over=lambda: False):
        """Send at full speed until `until` messages are acknowledged or `is_over` returns true."""
        deadline = time.monotonic() + PATIENCE_S
        while len(self.acknowledged) < until and not is_over():
            assert not self.errors, self.errors[:3]
            assert time.monotonic() < deadline, f"{len(self.acknowledged)} of {until} acknowledged"
            self.send(100)

    def send(self, count):
        """Send up to `count` more messages from each producer."""
        for index, producer in enumerate(self._producers):
            last = self.sent[index] + min(count, self._in_flight_max - len(producer))
            for number in range(self.sent[index], last):
                producer.produce(
                    self.topic,
                    value_of(index, number),
                    partition=number % self.partitions,
                    on_delivery=self._on_delivery,
                )
                self.sent[index] += 1
            producer.poll(0)

    def finish(self):
        """Wait until every message is acknowledged."""
        for producer in self._producers:
            assert producer.flush(PATIENCE_S) == 0
        assert not self.errors, self.errors[:3]

    def abandon(self):
        """Discard the unacknowledged messages and the producers."""
        for producer in self._producers:
            producer.purge()
        self._producers.clear()

    def check(self, found, *, may_be_trimmed=False):
        """Check the stored records, and return the partition and offset of each.

        Each record must be intact, unique, and in its producer's order. Acknowledged records must be at their
        acknowledged offsets. With `may_be_trimmed`, the checks apply from the first record that was found.
        """
        places, starts = {}, {}
        for partition, records in found.items():
            starts[partition] = start = records[0][0] if may_be_trimmed and records else 0
            assert [offset for offset, _ in records] == list(range(start, start + len(records)))
            last = [-1] * len(self.sent)
            for offset, value in records:
                producer, number = (int(part) for part in value.split(b":")[:2])
                assert value == value_of(producer, number)
                assert number % self.partitions == partition
                assert number > last[producer], f"producer {producer}: {number} behind {last[producer]} in {partition}"
                last[producer] = number
                places[producer, number] = partition, offset
        for key, (partition, offset) in self.acknowledged.items():
            assert offset < starts.get(partition, 0) or places.get(key) == (partition, offset)
        assert all(number < self.sent[producer] for producer, number in places)
        return places

    def check_complete(self, found):
        """Run `check`, and also require that every sent record is stored and acknowledged."""
        everything = {(producer, number) for producer, sent in enumerate(self.sent) for number in range(sent)}
        assert self.check(found).keys() == self.acknowledged.keys() == everything


def value_of(producer, number):
    return b"%d:%d:%s" % (producer, number, b"x" * (number % 97))


def consume(address, topic, *, partitions):
    """Consume a topic from the start, and return the (offset, value) pairs by partition."""
    config = {"group.id": "reader", "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({"bootstrap.servers": address, **config})
    assigned = [TopicPartition(topic, number, 0) for number in range(partitions)]
    ends = {part.partition: consumer.get_watermark_offsets(part, timeout=PATIENCE_S)[1] for part in assigned}
    consumer.assign(assigned)
    found = defaultdict(list)
    deadline = time.monotonic() + PATIENCE_S
    while any(end > 0 and (not found[part] or found[part][-1][0] < end - 1) for part, end in ends.items()):
        assert time.monotonic() < deadline, {partition: len(records) for partition, records in found.items()}
        for message in consumer.consume(5_000, timeout=0.1):
            assert message.error() is None
            found[message.partition()].append((message.offset(), message.value()))
    consumer.close()
    return found


def read_directory(data_dir):
    """Like `consume`, but read the directory of a stopped broker that has one user topic."""
    paths = [path for path in find_tables(data_dir) if CONSUMER_OFFSETS not in str(path)]
    return {
        number: [(record.offset, record.value) for record in open_table(path).read()]
        for number, path in enumerate(paths)
    }
