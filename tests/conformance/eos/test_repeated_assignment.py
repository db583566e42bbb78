"""Transaction blocks after librdkafka has rejoined its group without revoking its partitions.

It does that if a topic grows while an assignment waits for the next poll. The consumer then has the group's new
generation and its old partitions, so the coordinator accepts its offsets for a partition that another member owns.
docs/reference/transaction-states.md describes the case that a block cannot detect.
"""

from contextlib import ExitStack, closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.eos import RebalancedError, transaction_sync
from tests.conformance.eos import processors
from tests.conformance.eos.processors import add_partition, copy, invoices
from tests.conformance.eos.test_processor_rebalances import hold
from tests.support.waiting import TIMEOUT_S

broker = processors.broker


def start_at_zero(consumer, partitions):
    """Without explicit offsets, a consumer that is rejoining reads nothing until its next assignment."""
    consumer.assign([TopicPartition(each.topic, each.partition, 0) for each in partitions])


class Worker:
    def __init__(self, broker, name):
        config = {**broker.client_config(), "client.id": name, "log_level": 0}
        group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        timing = {
            "topic.metadata.refresh.interval.ms": 300,
            "metadata.max.age.ms": 60_000,
            "heartbeat.interval.ms": 100,
            "fetch.wait.max.ms": 50,
        }
        self.producer = Producer(config | {"transactional.id": name})
        self.producer.list_topics("invoices")
        self.consumer = Consumer(config | group | timing)
        self.consumer.subscribe(["orders"], on_assign=start_at_zero)
        self.order = None

    def read(self):
        self.order = self.consumer.poll(TIMEOUT_S)
        assert self.order is not None

    def bill(self):
        with transaction_sync(self.producer, self.consumer, records=[self.order]) as txn:
            copy(self.order, txn)

    def close(self):
        self.consumer.close()
        del self.producer


@pytest.mark.slow
def test_block_rejects_a_record_that_the_new_owner_has_committed(broker):
    with ExitStack() as stack:
        synced = broker.faults.delay("SyncGroup", 0)
        old = stack.enter_context(closing(Worker(broker, "old")))
        synced.wait_for_hits()
        with hold(broker, "JoinGroup") as joins:
            new = stack.enter_context(closing(Worker(broker, "new")))  # its name sorts first, so it gets partition 0
            joins.wait_for_hits(1)
            add_partition(broker)
            joins.wait_for_hits(2)
            old.read()
        new.read()
        new.bill()

        with pytest.raises(RebalancedError):
            old.bill()

    assert invoices(broker) == [b"0"]
