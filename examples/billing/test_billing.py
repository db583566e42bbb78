import json

ORDER = {"quantity": 3, "unit_cents": 250}


def billed(broker, count):
    return sorted(invoice.key for invoice in broker.records("invoices", count=count, timeout_s=30))


def test_order_is_billed(broker, start_worker):
    broker.produce("orders", {"quantity": 3, "unit_cents": 250}, key="a")
    start_worker()

    [invoice] = broker.records("invoices", count=1)
    assert json.loads(invoice.value) == {"cents": 750}


def test_lost_response_bills_once(broker, start_worker):
    fault = broker.faults.drop_response("Produce", topic="invoices", times=1)
    broker.produce("orders", ORDER, key="a")
    start_worker()

    assert billed(broker, count=1) == [b"a"]
    assert fault.hits == 1


def test_rebalance_bills_once(broker, start_worker):
    first = start_worker()
    broker.produce("orders", ORDER, key="a", partition=0)
    assert billed(broker, count=1) == [b"a"]

    start_worker()
    first.stop()
    broker.produce("orders", ORDER, key="b", partition=0)
    assert billed(broker, count=2) == [b"a", b"b"]


def test_crash_during_commit_bills_once(broker, start_worker):
    start_worker()
    with broker.faults.drop("EndTxn") as commit:
        broker.produce("orders", ORDER, key="a", partition=0)
        commit.wait_for_hits()
        assert broker.records("invoices") == []
        broker.kill()
    broker.restart()

    broker.produce("orders", ORDER, key="b", partition=0)
    assert billed(broker, count=2) == [b"a", b"b"]


def test_aborted_transaction_is_retried(broker, start_worker):
    fault = broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)
    broker.produce("orders", ORDER, key="a")
    start_worker()

    assert billed(broker, count=1) == [b"a"]
    assert fault.hits == 1
