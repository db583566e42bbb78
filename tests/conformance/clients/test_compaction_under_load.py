"""Transactions, a consumer and a reader of the directory all run while the broker keeps swapping segments."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from random import Random

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.cli.main import main
from exactlog.core.model.errors import VersionExpiredError
from exactlog.log import open_partition
from exactlog.testing import Broker

pytestmark = [pytest.mark.slow, pytest.mark.both_engines]

PASSES = 12
WAIT_S = 60
END = b"end"


def run_transactions(broker, name):
    """Commit or abort updates of the producer's own keys, and return their committed state."""
    producer = Producer({"bootstrap.servers": broker.bootstrap_servers, "transactional.id": name, "linger.ms": 0})
    producer.init_transactions(WAIT_S)
    chance, state = Random(name), {}
    while broker.metrics()["exactlog_compaction_passes_total"] < PASSES:
        is_commit = chance.random() < 0.7
        value = chance.choice([None, b"%d" % chance.getrandbits(30)]) if is_commit else b"aborted"
        updates = {f"{name}-{chance.randrange(8)}".encode(): value for _ in range(3)}
        producer.begin_transaction()
        for key, value in updates.items():
            producer.produce("t", value, key)
        assert producer.flush(WAIT_S) == 0
        (producer.commit_transaction if is_commit else producer.abort_transaction)(WAIT_S)
        state |= updates if is_commit else {}
    return state


def consume_state(broker):
    """Follow the topic from its start to the end record, a few batches per fetch."""
    settings = {"group.id": "g", "enable.auto.commit": False, "max.partition.fetch.bytes": 300, "fetch.wait.max.ms": 20}
    with closing(Consumer({"bootstrap.servers": broker.bootstrap_servers, **settings})) as consumer:
        consumer.assign([TopicPartition("t", 0, 0)])
        state, offset = {}, -1
        while (record := consumer.poll(WAIT_S)).key() != END:
            assert record.error() is None
            assert record.value() != b"aborted"
            assert record.offset() > offset
            state[record.key()], offset = record.value(), record.offset()
    return state


def test_readers_see_exactly_the_committed_state(tmp_path):
    config = {"log.cleaner.backoff.ms": 20, "file.delete.delay.ms": 0, "delta.checkpoint.min.interval.ms": 0}
    with Broker(tmp_path, config=config) as broker, ThreadPoolExecutor(3) as threads:
        topic = {"cleanup.policy": "compact", "segment.bytes": 1_000, "min.cleanable.dirty.ratio": 0.0}
        broker.create_topic("t", config=topic)
        following = threads.submit(consume_state, broker)
        writing = [threads.submit(run_transactions, broker, name) for name in ("p", "q")]
        with open_partition(tmp_path / "topic=t-part=0", read_only=True) as table:
            while not following.done() and not all(each.done() for each in writing):
                try:
                    assert b"aborted" not in [record.value for record in table.read()]
                except VersionExpiredError:  # the files were deleted during the read, because there is no delay
                    continue
            expected = writing[0].result() | writing[1].result()
            producer = Producer({"bootstrap.servers": broker.bootstrap_servers})
            producer.produce("t", END, END)
            assert producer.flush(WAIT_S) == 0
            assert following.result() == consume_state(broker) == expected
            assert broker.metrics()["exactlog_compaction_failures_total"] == 0
    with open_partition(tmp_path / "topic=t-part=0", read_only=True) as table:
        assert {record.key: record.value for record in table.read()} == expected | {END: END}
    assert main(["log", "verify", "--deep", str(tmp_path)]) == 0
