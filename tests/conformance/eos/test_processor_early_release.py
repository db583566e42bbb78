"""With the consumer protocol, a partition can move while its first owner is still starting it."""

from threading import Event
from types import SimpleNamespace

import pytest

from exactlog.eos.processing.group.clients import ClientPair
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import HeldHandler, copy, counts, final_invoices, invoices
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

start = processors.start
unchecked_ownership = processors.unchecked_ownership

ORDERS = [b"0", b"1"]
FIRST = {"group.protocol": "consumer", "client.id": "first"}
SECOND = {"group.protocol": "consumer"}


@pytest.fixture
def broker():
    with Broker(config={"group.consumer.heartbeat.interval.ms": 200}) as broker:
        broker.create_topic("orders", len(ORDERS))
        broker.create_topic("invoices")
        for partition, order in enumerate(ORDERS):
            broker.produce("orders", order, partition=partition)
        yield broker


@pytest.fixture
def slow_start(monkeypatch):
    """Stop the first assignment after it has read its offsets. Yield the events of that stop and of its end."""
    has_stopped, may_continue, real_assign = Event(), Event(), ClientPair.assign

    def assign(clients, partitions):
        if not has_stopped.is_set():
            has_stopped.set()
            assert may_continue.wait(TIMEOUT_S)
        real_assign(clients, partitions)

    monkeypatch.setattr(ClientPair, "assign", assign)
    yield SimpleNamespace(has_stopped=has_stopped, may_continue=may_continue)
    may_continue.set()


def members(broker):
    return with_client(broker.bootstrap_servers, lambda client: client.describe_group("billing")).members


def begin_move(broker, start, slow_start, handle=copy):
    """Give a second worker a partition of the first, whose heartbeat after a lost connection lists no partition."""
    first = start(config=FIRST)
    assert slow_start.has_stopped.wait(TIMEOUT_S)
    second = start(handle, SECOND)
    wait_until(lambda: len(members(broker)) == 2)
    broker.faults.drop("ConsumerGroupHeartbeat", client_id="first", times=1)
    return first, second


@pytest.mark.usefixtures("unchecked_ownership")
def test_worker_commits_no_partition_that_has_moved_during_its_start(broker, start, slow_start):
    """The second worker has yet to commit, so the offsets do not show the move."""
    with HeldHandler() as held:
        first = begin_move(broker, start, slow_start, held)[0]
        wait_until(lambda: held.calls)
        with broker.faults.fail("ConsumerGroupHeartbeat", "COORDINATOR_LOAD_IN_PROGRESS", client_id="first"):
            slow_start.may_continue.set()
            wait_until(lambda: held.calls[0] in invoices(broker) or "aborted" in counts(first, "commit_seconds_count"))
        assert held.calls[0] not in invoices(broker)

    assert sorted(final_invoices(broker)) == ORDERS


def test_worker_continues_after_the_commits_of_a_partition_that_has_moved_and_returned(broker, start, slow_start):
    _, second = begin_move(broker, start, slow_start)
    wait_until(lambda: invoices(broker))
    second.stop()
    second.result(TIMEOUT_S)
    wait_until(lambda: [len(each.assigned) for each in members(broker)] == [len(ORDERS)])
    with broker.faults.delay("ConsumerGroupHeartbeat", 0, client_id="first") as heartbeats:
        wait_until(lambda: heartbeats.hits >= 2)
    slow_start.may_continue.set()

    assert sorted(final_invoices(broker)) == ORDERS


def test_ordinary_rebalances_repeat_no_call(broker, start, caplog):
    with HeldHandler() as held:
        start(held, FIRST, concurrency=len(ORDERS))
        wait_until(lambda: len(held.calls) == len(ORDERS))
        start(held, SECOND)
        wait_until(lambda: len(members(broker)) == 2)
    wait_until(lambda: all(member.assigned for member in members(broker)))

    assert sorted(final_invoices(broker)) == sorted(held.calls) == ORDERS
    assert "restarts" not in caplog.text
