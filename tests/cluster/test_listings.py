"""`exactlog group list` and `txn list` while a member is unavailable."""

import subprocess
import sys

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog.testing import Cluster
from tests.cluster.support import FAST, WAIT_S, new_producer, produce
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


def listed(cluster, noun):
    command = [sys.executable, "-m", "exactlog", noun, "list", "-b", cluster.bootstrap_servers]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize("failure", ["kill", "isolate"])
def test_groups_and_transactions_are_listed_without_the_former_leader(failure):
    with Cluster(config=FAST) as cluster:
        old = cluster.leader
        getattr(cluster, failure)(old)
        leader = cluster.leader
        wait_until(lambda: old not in cluster.in_sync)
        assert "billing" not in listed(cluster, "group")
        producer = new_producer(cluster.address(leader), **{"transactional.id": "payments"})
        producer.init_transactions(WAIT_S)
        producer.begin_transaction()
        produce(producer, "orders", [b"x"])
        consumer = Consumer({"bootstrap.servers": cluster.address(leader), "group.id": "billing", "log_level": 0})
        consumer.commit(offsets=[TopicPartition("orders", 0, 0)], asynchronous=False)
        consumer.close()
        assert "billing" in listed(cluster, "group")
        assert "payments" in listed(cluster, "txn")
