"""Transaction blocks after librdkafka has rejoined its group without revoking its partitions.

The consumer then has the group's new generation and its old partitions. A block can see that another member has
committed its record. If the two blocks overlap, only the coordinator can reject one of them.

Each scenario ends with two workers that both hold the first order. Only the old one also reads the empty topic
"failed", so the orders move to the new one, and a new partition there makes only the old one rejoin.
"""

import logging
from contextlib import ExitStack, closing, suppress

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.broker import rejection_log
from exactlog.eos import RebalancedError, transaction_sync
from exactlog.storage.rate_limited_log import RateLimitedLog
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, add_partition, copy, group_offsets, hold, invoices, wait_for_group
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.slow

broker = processors.broker
unchecked_ownership = processors.unchecked_ownership

COOPERATIVE = {"partition.assignment.strategy": "cooperative-sticky"}


def start_at_zero(consumer, partitions):
    """Without explicit offsets, a consumer that is rejoining reads nothing until its next assignment."""
    consumer.assign([TopicPartition(each.topic, each.partition, 0) for each in partitions])


class Worker:
    def __init__(self, broker, name, settings=(), **callbacks):
        config = {**broker.client_config(), "client.id": name, "log_level": 0}
        group = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        timing = {"heartbeat.interval.ms": 100, "fetch.wait.max.ms": 50}
        self.broker = broker
        self.producer = Producer(config | {"transactional.id": name})
        self.producer.list_topics("invoices")
        self.consumer = Consumer(config | group | timing | dict(settings))
        self.consumer.subscribe(["orders", "failed"] if name == "old" else ["orders"], **callbacks)
        self.order = None

    def read(self):
        self.order = self.consumer.poll(TIMEOUT_S)
        assert self.order is not None

    def wait_for_assignment(self, members):
        """Wait without a poll. A consumer sends heartbeats only once it has received its assignment."""
        wait_for_group(self.broker, "Stable", members)
        self.broker.faults.delay("Heartbeat", 0, client_id="old").wait_for_hits(timeout_s=TIMEOUT_S)

    def notice_new_partition(self):
        add_partition(self.broker, "failed")
        self.consumer.list_topics(timeout=TIMEOUT_S)

    def block(self):
        return transaction_sync(self.producer, self.consumer, records=[self.order])

    def bill(self):
        with self.block() as txn:
            copy(self.order, txn)

    def close(self):
        self.consumer.close()
        del self.producer


@pytest.fixture
def join(broker):
    with ExitStack() as stack:
        yield lambda *arguments, **callbacks: stack.enter_context(closing(Worker(broker, *arguments, **callbacks)))


def explicit_offsets(broker, join):
    old = join("old", on_assign=start_at_zero)
    old.wait_for_assignment(members=1)
    with hold(broker, "JoinGroup", client_id="old") as rejoin:
        new = join("new")  # its name sorts first, so it gets the orders
        wait_for_group(broker, "PreparingRebalance", members=2)
        old.notice_new_partition()
        rejoin.wait_for_hits(timeout_s=TIMEOUT_S)
        old.read()
    new.read()
    return old, new


def queued_eager_revocation(broker, join):
    old = join("old")
    old.read()
    new = join("new")
    wait_for_group(broker, "PreparingRebalance", members=2)
    broker.faults.delay("Heartbeat", 0, client_id="old").wait_for_hits(2, timeout_s=TIMEOUT_S)
    old.notice_new_partition()
    new.read()
    return old, new


def queued_cooperative_revocation(_broker, join):
    old = join("old", COOPERATIVE)
    old.read()
    new = join("new", COOPERATIVE)
    old.wait_for_assignment(members=2)
    old.notice_new_partition()
    new.read()
    return old, new


def expelled_static_member(broker, join):
    old = join("old", COOPERATIVE | {"group.instance.id": "old"})
    old.read()
    with broker.faults.drop("JoinGroup", client_id="old") as rejoin:
        broker.faults.rebalance("billing")
        rejoin.wait_for_hits(timeout_s=TIMEOUT_S)
        broker.clock.advance_ms(400_000)
        new = join("new", COOPERATIVE)
        new.read()
    old.wait_for_assignment(members=2)
    return old, new


def bill_the_rest(broker, workers):
    def take_turns():
        for worker in workers:
            worker.order = worker.consumer.poll(0.05)
            if worker.order is not None:
                with suppress(RebalancedError):
                    worker.bill()
        return group_offsets(broker) == {0: len(ORDERS)}

    wait_until(take_turns)


@pytest.mark.usefixtures("unchecked_ownership")
def test_block_rejects_a_record_that_the_new_owner_has_committed(broker, join):
    old, new = explicit_offsets(broker, join)
    new.bill()

    with pytest.raises(RebalancedError):
        old.bill()

    assert invoices(broker) == [b"0"]


@pytest.mark.parametrize(
    "scenario",
    [
        explicit_offsets,
        pytest.param(queued_eager_revocation, marks=pytest.mark.quick),
        queued_cooperative_revocation,
        expelled_static_member,
    ],
)
def test_coordinator_rejects_the_old_owner_of_two_overlapping_blocks(broker, join, scenario, caplog, monkeypatch):
    monkeypatch.setattr(rejection_log, "_rejections", RateLimitedLog(logging.root, logging.WARNING))
    old, new = scenario(broker, join)

    with new.block() as txn:
        copy(new.order, txn)
        with pytest.raises(RebalancedError):
            old.bill()
    bill_the_rest(broker, [old, new])

    assert invoices(broker) == ORDERS
    assert caplog.text.count("orders-0 has moved from member 'old-") == 1
