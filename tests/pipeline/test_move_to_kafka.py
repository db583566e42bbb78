"""A consumer group moves with its topic between a cluster and Apache Kafka, as docs/move-to-kafka.md says."""

import uuid
from contextlib import closing

import pytest
from confluent_kafka import Consumer, KafkaError, Producer

from exactlog.cli.exit_codes import ExitCode
from exactlog.cli.main import main
from exactlog.pipeline import copy_topics
from exactlog.testing import Cluster

pytestmark = pytest.mark.peer

PARTITIONS = 3
WAIT_S = 60


def write(bootstrap_servers, topic, numbers):
    """Run a transaction for each number, abort every third, and return the committed values."""
    producer = Producer({"bootstrap.servers": bootstrap_servers, "transactional.id": topic, "log_level": 0})
    producer.init_transactions(WAIT_S)
    committed = []
    for number in numbers:
        values = [b"%d/%d" % (number, index) for index in range(2 * PARTITIONS)]
        producer.begin_transaction()
        for index, value in enumerate(values):
            key, headers = (None, None) if index % 2 else (b"key", [("empty", b""), ("null", None)])
            producer.produce(topic, value, key, partition=index % PARTITIONS, headers=headers)
        assert producer.flush(WAIT_S) == 0
        if number % 3 == 2:
            producer.abort_transaction(WAIT_S)
        else:
            producer.commit_transaction(WAIT_S)
            committed += values
    return committed


def read_in_group(bootstrap_servers, topic, *, per_partition):
    """Read to the end, but process and commit only the given number of records in each partition."""
    settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "enable.partition.eof": True}
    found, at_end = [[] for _ in range(PARTITIONS)], set()
    with closing(Consumer({"bootstrap.servers": bootstrap_servers, "group.id": topic, **settings})) as consumer:
        consumer.subscribe([topic])
        while len(at_end) < PARTITIONS:
            message = consumer.poll(WAIT_S)
            if message.error() is not None:
                assert message.error().code() == KafkaError._PARTITION_EOF, message.error()
                at_end.add(message.partition())
            elif len(found[message.partition()]) < per_partition[message.partition()]:
                found[message.partition()].append(message)
        for messages in filter(None, found):
            consumer.commit(messages[-1], asynchronous=False)
    return [message.value() for messages in found for message in messages]


@pytest.mark.parametrize("direction", ["out", "in"])
def test_group_continues_without_losing_or_repeating_a_record(spark, apache_kafka, tmp_path, direction):
    name = uuid.uuid4().hex
    with Cluster() as cluster:
        source, target = cluster.bootstrap_servers, apache_kafka.bootstrap_servers
        if direction == "in":
            source, target = target, source
        assert main(["topic", "create", name, "-p", str(PARTITIONS), "--config", "retention.ms=-1", "-b", source]) == 0
        copy_settings = ["cluster", "copy-settings", name, "-b", source, "--to", target]
        assert main(copy_settings) == 0

        def copy():
            options = {"txn_app_id": name, "checkpoint": tmp_path / "checkpoint", "bytes_per_batch": 2_000}
            copy_topics(spark, bootstrap=source, topics=[name], to=target, **options)

        written = write(source, name, range(9))
        copy()
        written += write(source, name, range(9, 15))
        before = read_in_group(source, name, per_partition=(7, 100, 0))
        copy_offsets = ["group", "copy-offsets", name, "-b", source, "--to", target]
        assert main(copy_offsets) == ExitCode.CONFLICT
        copy()
        assert main(copy_offsets) == 0
        assert main([*copy_settings, "--final"]) == 0
        written += write(target, name, range(15, 18))

        after = read_in_group(target, name, per_partition=(100, 100, 100))

    assert len(before) == 7 + 20
    assert sorted(before + after) == sorted(written)
