"""Seeded crashes and cuts at random moments, while topics change and segments, checkpoints and packs come and go."""

import contextlib
import threading
import time
from random import Random

import pytest
from confluent_kafka import KafkaException
from confluent_kafka.admin import AdminClient, NewTopic

from demo.cluster_failover import TOPICS, Transfers, read_numbers
from exactlog.storage.verify.findings import Kind
from exactlog.testing import Cluster
from tests.cluster.support import FAST, new_producer, stop_and_compare

pytestmark = pytest.mark.slow

BUSY_STORAGE = {
    "segment.bytes": 4096,
    "delta.checkpoint.interval": 2,
    "delta.checkpoint.min.interval.ms": 0,
    "retention.check.interval.ms": 200,
    "file.delete.delay.ms": 0,
    "cluster.hints.bytes": 0,
}


def churn_topics(address, stopping, outcomes):
    """Create, fill and delete one topic over and over. A request may fail during a failover."""
    admin = AdminClient({"bootstrap.servers": address, "log_level": 0})
    producer = new_producer(address, **{"enable.idempotence": False, "allow.auto.create.topics": False})
    topic = NewTopic("churn", 2, config={"retention.bytes": "4096"})
    while not stopping.is_set():
        for change in (
            lambda: admin.create_topics([topic], request_timeout=5),
            lambda: admin.delete_topics(["churn"], request_timeout=5),
        ):
            futures = change()
            outcomes.append(futures["churn"].exception())
            for _ in range(10):
                with contextlib.suppress(KafkaException):  # the topic is deleted half of the time
                    producer.produce("churn", bytes(2000))
                producer.poll(0.03)
    producer.purge()


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 11))])
def test_transactions_stay_exactly_once_and_replicas_identical(seed):
    chance, stopping, outcomes = Random(seed), threading.Event(), []
    with Cluster(config={**FAST, **BUSY_STORAGE}, log_file_bytes=128 * 1024) as cluster:
        churn = threading.Thread(target=churn_topics, args=(cluster.bootstrap_servers, stopping, outcomes))
        with Transfers(cluster.bootstrap_servers) as transfers:
            churn.start()
            try:
                for _ in range(8):
                    transfers.wait_for(5)
                    victim = chance.choice([cluster.leader, chance.randint(1, 3)])
                    fault = chance.choice([cluster.kill, cluster.isolate, cluster.wipe, cluster.stop])
                    fault(victim)
                    time.sleep(chance.uniform(0, 2.5))
                    cluster.heal()
                    if fault != cluster.isolate:
                        cluster.restart(victim)
                    cluster.wait_in_sync()
            finally:
                stopping.set()
                churn.join()
        assert outcomes.count(None) >= 4
        for topic in TOPICS:
            assert read_numbers(cluster.bootstrap_servers, topic) == list(range(len(transfers.commit_times)))
        stop_and_compare(cluster, expected_notes=(Kind.SEGMENT_REMOVED, Kind.PARTITION_UNFINISHED))  # awaiting deletion
