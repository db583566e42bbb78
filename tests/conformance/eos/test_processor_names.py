"""A named `Processor` stops for a successor, and for nothing else."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from confluent_kafka import Consumer

from exactlog.eos import FencedError, Processor
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.processors import ORDERS, copy, final_invoices
from tests.http.support import with_client
from tests.peers.apache_kafka import ApacheKafka, kafka_jars
from tests.peers.gate import skip_without_peer
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.slow

broker = processors.broker
start = processors.start

SESSION_S = 10


class BusyHandler:
    def __init__(self):
        self.is_busy = threading.Event()
        self.may_continue = threading.Event()

    def __call__(self, order, transaction):
        self.is_busy.set()
        assert self.may_continue.wait(4 * TIMEOUT_S)
        copy(order, transaction)


@pytest.mark.quick
def test_processor_continues_if_only_its_consumer_is_fenced(broker, start):
    running = start(name="a")
    assert final_invoices(broker) == ORDERS
    settings = {**broker.client_config(), "group.id": "billing", "group.instance.id": "a", "log_level": 0}
    with closing(Consumer(settings | {"enable.auto.commit": False})) as other:
        other.subscribe(["orders"])
        wait_until(lambda: other.poll(0.05) or other.memberid())
    broker.produce("orders", "5")

    assert final_invoices(broker) == [*ORDERS, b"5"]
    assert not running.done()


def test_processor_without_partitions_leaves_its_group_when_it_stops(broker, start):
    start(name="a")
    assert final_invoices(broker) == ORDERS
    standby = start(name="b")
    broker.wait_for_assignment("billing", members=2, timeout_s=TIMEOUT_S)

    standby.stop()
    standby.result(TIMEOUT_S)

    assert len(with_client(broker.bootstrap_servers, lambda client: client.describe_group("billing")).members) == 1


def test_predecessor_that_rejoins_without_its_member_id_yields_to_the_successor(broker, start):
    handler = BusyHandler()
    first = start(handler, name="a")
    assert handler.is_busy.wait(TIMEOUT_S)
    broker.clock.advance_ms(60_000)
    time.sleep(2)  # for the heartbeat after which the consumer forgets its member id
    second = start(name="a")
    assert final_invoices(broker) == ORDERS

    handler.may_continue.set()

    assert isinstance(first.exception(TIMEOUT_S), FencedError)
    broker.produce("orders", "5")
    assert final_invoices(broker) == [*ORDERS, b"5"]
    assert not second.done()


def test_check_for_a_successor_that_outlasts_the_transaction_timeout_proves_none(broker, start):
    running = start(config={"transaction.timeout.ms": 3_000}, name="a")
    assert final_invoices(broker) == ORDERS
    for api in ("TxnOffsetCommit", "EndTxn"):
        broker.faults.delay(api, 1_600, times=1)
    timed_out = broker.faults.fail("EndTxn", "PRODUCER_FENCED", times=1)

    broker.clock.advance_ms(60_000)  # the consumer rejoins with a new member id, which starts the check
    timed_out.wait_for_hits(timeout_s=TIMEOUT_S)
    broker.produce("orders", "5")

    wait_until(lambda: running.done() or b"5" in processors.invoices(broker))
    assert not running.done(), running.exception()


def test_processor_that_started_during_an_outage_wins_against_one_that_reconnects_later(broker):
    predecessor = processors.processor(broker, name="a")  # its run stands for the new clients after a failed commit
    successor = processors.processor(broker, name="a")
    broker.kill()
    with ThreadPoolExecutor() as threads:
        try:
            running = threads.submit(successor.run)
            wait_until(lambda: successor.status().waiting_for)
            broker.restart()
            assert final_invoices(broker) == ORDERS

            assert isinstance(threads.submit(predecessor.run).exception(TIMEOUT_S), FencedError)

            broker.produce("orders", "5")
            assert final_invoices(broker) == [*ORDERS, b"5"]
            assert not running.done()
        finally:
            predecessor.stop()
            successor.stop()


def test_client_error_inside_a_rebalance_callback_restarts_the_clients(broker, monkeypatch):
    def fail_once(clients, _partitions):
        monkeypatch.undo()
        clients.producer.client.abort_transaction(1)  # none is open

    monkeypatch.setattr("exactlog.eos.processing.group.clients.ClientPair.assign", fail_once)

    processors.processor(broker, name="a").run(follow=False)

    assert final_invoices(broker) == ORDERS


@pytest.fixture
def own_server(broker_name):
    if broker_name == "apache-kafka":
        with skip_without_peer():
            kafka_jars()
    with Broker() if broker_name == "exactlog" else ApacheKafka() as server:
        yield server


def test_busy_processor_outlasts_an_outage_and_still_yields_to_a_successor(own_server):
    judge, handler = Judge(own_server.bootstrap_servers), BusyHandler()
    judge.create_topic("invoices")
    judge.fill(judge.create_topic("orders"), ORDERS)
    settings = {"bootstrap.servers": own_server.bootstrap_servers, "log_level": 0}
    first, second = (Processor(settings, group="g", topics=["orders"], handle=handler, name="a") for _ in range(2))
    with ThreadPoolExecutor() as threads:
        try:
            running = threads.submit(first.run)
            assert handler.is_busy.wait(TIMEOUT_S)
            own_server.kill()
            time.sleep(SESSION_S + 2)  # librdkafka measures the session in real time
            own_server.restart()
            time.sleep(SESSION_S / 2)  # for heartbeats without a member id
            handler.may_continue.set()
            wait_until(lambda: running.done() or judge.values("invoices") == ORDERS)
            assert not running.done(), running.exception()

            threads.submit(second.run)

            assert isinstance(running.exception(TIMEOUT_S), FencedError)
        finally:
            handler.may_continue.set()
            first.stop()
            second.stop()
