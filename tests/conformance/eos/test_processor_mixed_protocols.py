"""Workers of the consumer protocol join one with `cooperative-sticky` during its slow call, while the input grows."""

from contextlib import suppress

import pytest

from exactlog.eos import FatalError
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import HeldHandler, final_invoices, invoices
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, WaitTimeoutError, wait_until

pytestmark = pytest.mark.slow

start = processors.start

PARTITIONS = 12
OLD = {
    "client.id": "old",
    "partition.assignment.strategy": "cooperative-sticky",
    "topic.metadata.refresh.interval.ms": 500,
    "metadata.max.age.ms": 60_000,
}
NEW = {"group.protocol": "consumer"}


@pytest.fixture
def broker():
    with Broker(config={"group.consumer.heartbeat.interval.ms": 200}) as broker:
        broker.create_topic("orders", PARTITIONS)
        broker.create_topic("invoices")
        yield broker


def place_orders(broker, name):
    orders = [f"{name}{partition}".encode() for partition in range(PARTITIONS)]
    for partition, order in enumerate(orders):
        broker.produce("orders", order, partition=partition)
    return orders


def members(broker):
    return with_client(broker.bootstrap_servers, lambda client: client.describe_group("billing")).members


def grow_until_an_order_has_moved(broker):
    async def add_partition(client):
        await client.create_partitions("orders", await client.partition_count("orders") + 1)

    def grow():
        with_client(broker.bootstrap_servers, add_partition)
        with suppress(WaitTimeoutError):
            return wait_until(lambda: invoices(broker), timeout_s=5)

    wait_until(grow)


def stop(workers):
    for worker in workers:
        worker.stop()
    for worker in workers:
        worker.result(TIMEOUT_S)


@pytest.mark.parametrize(
    ("concurrency", "is_rolled_back"),
    [pytest.param(PARTITIONS, False, marks=pytest.mark.quick), (PARTITIONS, True), (1, False), (1, True)],
)
def test_old_worker_commits_no_moved_order_and_rejoins(broker, start, concurrency, is_rolled_back):
    """The second new worker makes the old one revoke again, so the first partitions move without a new generation."""
    placed = place_orders(broker, "a")
    with HeldHandler() as held:
        start(held, OLD, concurrency=concurrency)
        wait_until(lambda: len(held.calls) == concurrency)
        with broker.faults.delay("SyncGroup", 0, client_id="old") as revocation:
            new = [start(config=NEW)]
            wait_until(lambda: revocation.hits)
        new.append(start(config=NEW))
        wait_until(lambda: len(members(broker)) == 3)
        grow_until_an_order_has_moved(broker)
        if is_rolled_back:
            stop(new)

    assert sorted(final_invoices(broker)) == sorted(placed)
    stop(new)
    placed += place_orders(broker, "b")
    assert sorted(final_invoices(broker)) == sorted(placed)


def test_ordinary_change_of_the_protocol_repeats_no_call(broker, start, caplog):
    placed = place_orders(broker, "a")
    with HeldHandler() as held:
        start(held, OLD, concurrency=PARTITIONS)
        wait_until(lambda: len(held.calls) == PARTITIONS)
        with broker.faults.delay("SyncGroup", 0, client_id="old") as revocation:
            start(held, NEW)
            wait_until(lambda: revocation.hits)
    wait_until(lambda: all(member.assigned for member in members(broker)))

    assert sorted(final_invoices(broker)) == sorted(held.calls) == sorted(placed)
    assert "restarts" not in caplog.text


def test_new_worker_rejoins_each_time_that_its_group_has_become_classic(broker, start):
    """The group expels a frozen worker and converts itself, so the worker's next heartbeat gets this error."""
    worker = start(config=NEW)
    placed = []
    for name in "abcd":
        placed += place_orders(broker, name)
        assert sorted(final_invoices(broker)) == sorted(placed)
        with broker.faults.fail("ConsumerGroupHeartbeat", "GROUP_ID_NOT_FOUND", times=1) as fault:
            wait_until(lambda fault=fault: fault.hits)
        broker.clock.advance_ms(60_000)  # ends the session of the failed consumer

    placed += place_orders(broker, "e")
    assert sorted(final_invoices(broker)) == sorted(placed)
    assert not worker.done()


def test_new_worker_stops_if_the_group_rejects_its_protocol(broker, start):
    with broker.faults.fail("ConsumerGroupHeartbeat", "GROUP_ID_NOT_FOUND"), pytest.raises(FatalError):
        start(config=NEW).result(TIMEOUT_S)
