import json
import sys

import billing

ORDER = {"quantity": 3, "unit_cents": 250}


def billed(broker):
    broker.wait_until_consumed("billing", "orders")
    return sorted(invoice.key for invoice in broker.records("invoices"))


def test_order_is_billed(broker, start_worker):
    broker.produce("orders", {"quantity": 3, "unit_cents": 250}, key="a")
    start_worker()

    broker.wait_until_consumed("billing", "orders")
    [invoice] = broker.records("invoices")
    assert json.loads(invoice.value) == {"cents": 750}


def test_each_order_is_billed_once(exactlog_sweep):
    broker = exactlog_sweep.broker
    billing.create_topics(broker.client_config())
    for key in "abc":
        broker.produce("orders", ORDER, key=key)

    command = [sys.executable, billing.__file__, broker.bootstrap_servers]
    exactlog_sweep.run(command, group="billing", topics=["orders"])

    assert sorted(invoice.key for invoice in broker.records("invoices")) == [b"a", b"b", b"c"]
    assert billing.totals() == {b"a": 750, b"b": 750, b"c": 750}


def test_unreadable_order_becomes_a_dead_letter(broker, start_worker):
    broker.produce("orders", "not JSON", key="a", partition=0)
    broker.produce("orders", ORDER, key="b", partition=0)
    start_worker()

    assert billed(broker) == [b"b"]
    assert [order.key for order in broker.records("orders.failed")] == [b"a"]


def test_lost_response_bills_once(broker, start_worker):
    fault = broker.faults.drop_response("Produce", topic="invoices", times=1)
    broker.produce("orders", ORDER, key="a")
    start_worker()

    assert billed(broker) == [b"a"]
    assert fault.hits == 1


def test_aborted_transaction_is_retried(broker, start_worker):
    fault = broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)
    broker.produce("orders", ORDER, key="a", partition=0)
    start_worker()
    fault.wait_for_hits()
    broker.produce("orders", ORDER, key="b", partition=0)

    assert billed(broker) == [b"a", b"b"]


def test_second_worker_takes_over(broker, start_worker):
    first = start_worker()
    broker.produce("orders", ORDER, key="a")
    start_worker()
    broker.wait_for_assignment("billing", members=2)

    first.stop()
    broker.produce("orders", ORDER, key="b")
    assert billed(broker) == [b"a", b"b"]


def test_worker_outlasts_a_broker_crash(broker, start_worker):
    start_worker()
    with broker.faults.drop("EndTxn") as commit:
        broker.produce("orders", ORDER, key="a")
        commit.wait_for_hits()
        assert broker.records("invoices") == []
        broker.kill()
    broker.restart()

    assert billed(broker) == [b"a"]
