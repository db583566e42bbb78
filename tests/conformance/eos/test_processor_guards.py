"""Forces the rare orders of events in which a single check of a processor prevents a loss or a duplicate."""

import math
from itertools import count

import pytest
from confluent_kafka import Producer

from exactlog.broker.apis import offset_fetch
from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import FatalError, transaction_sync
from exactlog.eos.processing import run_state
from exactlog.eos.processing.positions import histories
from exactlog.eos.processing.positions import tracker as positions
from exactlog.errors import LogChangedError
from tests.conformance.eos import processors, test_processor_database
from tests.conformance.eos.processors import ORDERS, HeldHandler, final_invoices, hold, invoices, processor
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start
books = test_processor_database.books


@pytest.fixture
def aborts(broker, monkeypatch):
    """A fault that aborts every transaction, so that the handled records pile up."""
    monkeypatch.setattr(run_state, "retry_pause_s", lambda _: 0.1)
    return broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION")


def test_consumer_that_knows_of_its_expulsion_sends_no_offsets(broker, start):
    config = {"partition.assignment.strategy": "cooperative-sticky", "heartbeat.interval.ms": 100}
    anonymous = broker.faults.delay("TxnOffsetCommit", 0, when=lambda request: not request.member_id)
    with HeldHandler() as held:
        start(held, config)
        wait_until(lambda: held.calls)
        broker.faults.fail("Heartbeat", "UNKNOWN_MEMBER_ID", times=1).wait_for_hits(timeout_s=TIMEOUT_S)
        broker.clock.advance_ms(60_000)
        processor(broker, config=config).run(follow=False)
    broker.produce("orders", "5")

    assert final_invoices(broker) == [*ORDERS, b"5"]
    assert anonymous.hits == 0


def test_lasting_error_of_the_consumer_stops_the_processor(broker, start):
    broker.faults.fail("Fetch", "TOPIC_AUTHORIZATION_FAILED", topic="orders")

    assert isinstance(start().exception(TIMEOUT_S), FatalError)


def test_output_of_several_partitions_keeps_the_order_of_the_calls(broker, start, aborts):
    broker.create_topic("wide", partitions=2)
    totals = []

    def handle(_order, transaction):
        transaction.send("invoices", str(len(totals)))
        totals.append(len(totals))

    with aborts:
        start(handle, topics=["wide"])
        for number, partition in enumerate([1, 0, 1]):
            broker.produce("wide", "order", partition=partition)
            wait_until(lambda number=number: number in totals)

    broker.wait_until_consumed("billing", "wide", timeout_s=TIMEOUT_S)
    assert invoices(broker) == [b"0", b"1", b"2"]


def test_no_concurrent_call_starts_while_transactions_abort(broker, start, aborts):
    calls = []
    broker.create_topic("refunds")
    with aborts:
        start(lambda refund, _: calls.append(refund.value()), topics=["refunds"], concurrency=2)
        aborts.wait_for_hits(timeout_s=TIMEOUT_S)
        broker.produce("refunds", "refund")
        aborts.wait_for_hits(aborts.hits + 3, timeout_s=TIMEOUT_S)
        assert calls == []

    broker.wait_until_consumed("billing", "refunds", timeout_s=TIMEOUT_S)
    assert calls == [b"refund"]


def test_stored_output_of_two_partitions_survives_a_failure_between_its_transactions(broker, start, books, aborts):
    processors.add_partition(broker)
    broker.produce("orders", "5", partition=1)
    broker.produce("orders", "6", partition=1)
    with aborts:
        running = start(books.bill, database=books.url)
        wait_until(lambda: len(books.rows()) == 7)
        running.stop()
        running.result(TIMEOUT_S)
    sent = count()
    second_fails = broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED", when=lambda _: next(sent) > 0)
    with second_fails, pytest.raises(FatalError):
        books.run(broker, batch_records_max=1)
    assert len(invoices(broker)) == 1

    books.run(broker)

    assert sorted(invoices(broker)) == [*ORDERS, b"5", b"6"]


@pytest.mark.parametrize("last", ["marker", "letter"])
def test_database_moves_with_the_group_past_a_last_offset_without_rows(broker, books, last):
    with transaction_sync(Producer({**broker.client_config(), "transactional.id": "shop", "log_level": 0})) as txn:
        txn.send("orders", b"5")
    if last == "letter":
        broker.produce("orders", "not a number")
    books.run(broker, dead_letter_topic="failed")
    broker.produce("orders", "6")

    books.run(broker, dead_letter_topic="failed")

    assert books.rows() == [0, 1, 2, 3, 4, 5, 6]


def test_commit_of_another_worker_during_a_start_is_not_taken_for_a_restore(broker, start, books):
    with hold(broker, "SyncGroup") as joining:
        running = start(books.bill, {"client.id": "slow"}, database=books.url)
        joining.wait_for_hits(timeout_s=TIMEOUT_S)
        lookup = hold(broker, "FindCoordinator", client_id="slow")  # comes between the reads of offsets and rows
    with lookup:
        lookup.wait_for_hits(timeout_s=TIMEOUT_S)
        broker.clock.advance_ms(60_000)
        books.run(broker)
    broker.produce("orders", "5")

    wait_until(lambda: running.done() or len(invoices(broker)) > len(ORDERS))
    assert invoices(broker) == [*ORDERS, b"5"]


@pytest.mark.parametrize("when", ["idle", "rebalancing"])
def test_recreated_topic_stops_the_processor_before_it_commits_a_record(broker, start, when, monkeypatch):
    # A periodic check would often notice first. The processor must not depend on that.
    monkeypatch.setattr(positions, "CHECK_INTERVAL_S", math.inf)
    monkeypatch.setattr(positions, "IDLE_CHECK_INTERVAL_S", math.inf)
    running = start(config={"heartbeat.interval.ms": 100})
    assert final_invoices(broker) == ORDERS
    broker.faults.delay("Heartbeat", 0).wait_for_hits(3, timeout_s=TIMEOUT_S)  # the processor becomes idle

    with hold(broker, "Fetch" if when == "idle" else "JoinGroup") as held:
        if when == "rebalancing":
            broker.faults.rebalance("billing")
        held.wait_for_hits(timeout_s=TIMEOUT_S)
        with_client(broker.bootstrap_servers, lambda client: client.delete_topic("orders"))
        broker.create_topic("orders")
        for _ in range(len(ORDERS) + 1):
            broker.produce("orders", "new")

    wait_until(lambda: running.done() or b"new" in invoices(broker))
    assert invoices(broker) == ORDERS
    assert isinstance(running.exception(), LogChangedError)


@pytest.mark.parametrize("has_database", [False, True])
def test_only_a_database_makes_a_live_record_wait_for_the_check(broker, start, monkeypatch, tmp_path, has_database):
    monkeypatch.setattr(positions, "CHECK_INTERVAL_S", math.inf)
    monkeypatch.setattr(positions, "IDLE_CHECK_INTERVAL_S", math.inf)
    database = {"database": f"sqlite:///{tmp_path}/shop.db"} if has_database else {}
    start(config={"heartbeat.interval.ms": 100}, **database)
    assert final_invoices(broker) == ORDERS
    heartbeats = broker.faults.delay("Heartbeat", 0)
    heartbeats.wait_for_hits(3, timeout_s=TIMEOUT_S)  # the processor becomes idle
    offsets, commits = broker.faults.delay("TxnOffsetCommit", 0), broker.faults.delay("EndTxn", 0)

    with hold(broker, "OffsetForLeaderEpoch") as check:
        broker.produce("orders", "5")
        check.wait_for_hits(timeout_s=TIMEOUT_S)
        if not has_database:
            offsets.wait_for_hits(timeout_s=TIMEOUT_S)
        heartbeats.wait_for_hits(heartbeats.hits + 3, timeout_s=TIMEOUT_S)
        assert (offsets.hits, commits.hits) == (0 if has_database else 1, 0)

    assert final_invoices(broker) == [*ORDERS, b"5"]


def test_partition_that_could_not_start_does_not_skip_to_its_new_records(broker, start, monkeypatch):
    monkeypatch.setattr(histories, "TIMEOUT_S", 0.3)
    fetches = broker.faults.delay("Fetch", 0, topic="orders")

    with broker.faults.fail("OffsetForLeaderEpoch", "KAFKA_STORAGE_ERROR"):
        running = start()
        fetches.wait_for_hits(timeout_s=TIMEOUT_S)
        broker.produce("orders", "5")

    wait_until(lambda: running.done() or b"5" in invoices(broker))
    assert invoices(broker) == [*ORDERS, b"5"]


def test_first_record_of_a_rejected_batch_is_not_blamed_for_the_second(broker, start):
    calls = []

    def handle(order, transaction):
        calls.append(order.value())
        transaction.send("invoices", order.value(), headers={"n": 1} if order.offset() == 1 else None)

    start(handle, dead_letter_topic="failed", retries=0)

    assert final_invoices(broker) == [b"0", b"2", b"3", b"4"]
    assert calls == ORDERS


def test_paused_partition_is_fetched_again_in_its_next_assignment(broker, start):
    errors = [TimeoutError]
    failed = []

    def handle(order, transaction):
        for error in errors:
            failed.append(order)
            raise error
        processors.copy(order, transaction)

    start(handle, {"heartbeat.interval.ms": 100}, wait_on=TimeoutError, batch_records_max=1)
    wait_until(lambda: len(failed) > 1)  # the second order has arrived, and has paused the partition
    with hold(broker, "JoinGroup") as rejoining:
        broker.faults.rebalance("billing")
        rejoining.wait_for_hits(timeout_s=TIMEOUT_S)
        errors.clear()

    assert final_invoices(broker) == ORDERS


def test_partition_whose_offset_cannot_be_read_does_not_start_over(broker, start, monkeypatch):
    processor(broker).run(follow=False)
    broker.produce("orders", "5")
    # An injected fault would fail the whole response. A broker reports a withdrawn permission for each partition.
    denied = (offset_fetch._NOTHING, ErrorCode.TOPIC_AUTHORIZATION_FAILED)
    monkeypatch.setattr(offset_fetch._Found, "lookup", lambda *_: denied)

    running = start()

    wait_until(lambda: running.done() or b"5" in invoices(broker))
    assert invoices(broker) == ORDERS
    assert isinstance(running.exception(), FatalError)
