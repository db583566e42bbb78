"""confluent-kafka clients that feed a topic and copy it exactly once through a group, while a history is recorded."""

import itertools
import time
from contextlib import closing, contextmanager

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from exactlog.testing import check
from exactlog.testing.history import Recorder
from exactlog.testing.history_format import (
    Begin,
    Done,
    End,
    OffsetsRead,
    Place,
    PlaceOffset,
    ReadOffsets,
    Send,
    SendOffsets,
    Sent,
)
from exactlog.testing.workload import audit
from exactlog.testing.workload_wire import WireSystem
from tests.cluster.client_load import Loop
from tests.support.waiting import wait_until

SOURCE, TARGET, GROUP = "source", "target", "copiers"
PARTITIONS = range(6)
TIMEOUT_S = 60


class _Recorded(Loop):
    def __init__(self, name, recorder, config):
        super().__init__(name)
        self.recorder = recorder
        self.producer = Producer(config)

    def request(self, kind, **fields):
        """Record a request. Its outcome is unknown until one is recorded."""
        return self.recorder.request(kind(op=self.recorder.next_op(), worker=self.name, **fields))

    def send(self, topic, partition, value, **fields):
        def on_delivery(error, message):
            assert error is None, error
            self.recorder.outcome(Sent(op=op))

        op = self.request(Send, topic=topic, partition=partition, values=(value,), **fields)
        self.producer.produce(topic, value, partition=partition, on_delivery=on_delivery)


class _Feeder(_Recorded):
    def step(self):
        time.sleep(0.1)
        for partition in PARTITIONS:
            self.send(SOURCE, partition, f"{partition}/{self.progress}")
        assert self.producer.flush(TIMEOUT_S) == 0
        return True


class _Copier(_Recorded):
    def __init__(self, name, recorder, config, options):
        super().__init__(name, recorder, config | {"transactional.id": name})
        self.producer.init_transactions(TIMEOUT_S)
        self._transactions = (f"{name}/{number}" for number in itertools.count())
        self._batch = []
        usual = {"group.id": GROUP, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        self.consumer = Consumer(config | usual | options)
        self.consumer.subscribe([SOURCE], on_revoke=self._forget)

    def _forget(self, _, revoked):
        indexes = {each.partition for each in revoked}
        self._batch = [record for record in self._batch if record.partition() not in indexes]

    def step(self):
        while len(self._batch) < 100 and (record := self.consumer.poll(0.03)) is not None:
            assert record.error() is None, record.error()
            self._batch.append(record)
        if not self._batch:
            return False
        transaction = next(self._transactions)
        self.recorder.begin(Begin(worker=self.name, transaction=transaction, transactional_id=self.name))
        self.producer.begin_transaction()
        is_commit = self._write(transaction)
        op = self.request(End, transaction=transaction, is_commit=is_commit)
        if is_commit:
            self.producer.commit_transaction(TIMEOUT_S)
            self._batch = []
        else:
            self.producer.abort_transaction(TIMEOUT_S)
        self.recorder.outcome(Done(op=op))
        return is_commit

    def _write(self, transaction):
        """Write the batch and its offsets, and return whether the group accepted them."""
        ends = {}
        for record in self._batch:
            source = PlaceOffset(SOURCE, record.partition(), record.offset())
            self.send(TARGET, source.partition, f"{transaction} {source}", transaction=transaction, sources=(source,))
            ends[source.partition] = source.offset + 1
        assert self.producer.flush(TIMEOUT_S) == 0
        offsets = tuple(PlaceOffset(SOURCE, *end) for end in ends.items())
        op = self.request(SendOffsets, group=GROUP, offsets=offsets, transaction=transaction)
        positions = [TopicPartition(SOURCE, *end) for end in ends.items()]
        try:
            self.producer.send_offsets_to_transaction(positions, self.consumer.consumer_group_metadata(), TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            return False
        self.recorder.outcome(Done(op=op))
        return True


class Copies:
    """The running clients."""

    def __init__(self, config, recorder):
        self._config = config
        self._recorder = recorder
        self._names = (f"copier-{number}" for number in itertools.count())
        self.copiers = []
        self.feeder = _Feeder("feeder", recorder, config | {"enable.idempotence": True})
        self.feeder.start()

    def add(self, options):
        """Start a member with these consumer options, and wait until every member commits."""
        self.copiers.append(_Copier(next(self._names), self._recorder, self._config, options))
        self.copiers[-1].start()
        self.wait_for_commits()

    def remove_oldest(self):
        copier = self.copiers.pop(0)
        with closing(copier.consumer):
            copier.stop()

    def wait_for_commits(self):
        for copier in reversed(self.copiers):
            goal = copier.progress + 2
            wait_until(lambda copier=copier, goal=goal: copier.check() or copier.progress >= goal)

    def read_offsets(self):
        places = tuple(Place(SOURCE, index) for index in PARTITIONS)
        op = self.feeder.request(ReadOffsets, group=GROUP, places=places)
        with closing(Consumer(self._config | {"group.id": GROUP})) as consumer:
            found = consumer.committed([TopicPartition(SOURCE, index) for index in PARTITIONS], TIMEOUT_S)
        offsets = tuple(PlaceOffset(SOURCE, each.partition, max(each.offset, -1)) for each in found)
        self._recorder.outcome(OffsetsRead(op=op, offsets=offsets))
        return {each.offset for each in offsets}


@contextmanager
def checked_copies(broker, path, *, plaintext_port):
    """Yield `Copies`. Afterwards every record must be copied, and the history must be clean."""
    for topic in (SOURCE, TARGET):
        broker.create_topic(topic, len(PARTITIONS))
    with Recorder(path) as recorder:
        copies = Copies(broker.client_config() | {"log_level": 3}, recorder)
        try:
            yield copies
            copies.feeder.stop()
            wait_until(lambda: copies.read_offsets() == {copies.feeder.progress})
        finally:
            copies.feeder.stop()
            while copies.copiers:
                copies.remove_oldest()
        copies.read_offsets()
        with closing(WireSystem(lambda: ("127.0.0.1", plaintext_port), crash=broker.restart)) as system:
            audit(system, recorder, [Place(topic, index) for topic in (SOURCE, TARGET) for index in PARTITIONS])
    report = check.history(path)
    assert report.is_clean, str(report)
