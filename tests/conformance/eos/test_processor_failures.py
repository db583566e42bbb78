"""Outages, dead letters and rejected output of a processor."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import count

import pytest
from confluent_kafka import Producer

from exactlog.core.group.pass_format import pass_header
from exactlog.core.group.share.dead_letter_format import redrive_header
from exactlog.eos import FatalError, RetriableError
from exactlog.eos.processing.group import clients
from exactlog.errors import ConfigError
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, configure, copy, fail_at_two, group_offsets, invoices, processor
from tests.support.broker_fixtures import KAFKA_EXPIRY
from tests.support.waiting import wait_until

broker = processors.broker
start = processors.start


@pytest.fixture
def expiring_broker():
    with Broker(config=KAFKA_EXPIRY) as broker:
        broker.create_topic("failed")
        for order in ORDERS:
            broker.produce("orders", order)
        yield broker


@pytest.mark.sample(1)
@pytest.mark.parametrize("strategy", ["range", "cooperative-sticky"])
def test_outage_holds_only_its_partition_through_a_rebalance(broker, start, caplog, strategy):
    broker.create_topic("refunds")
    is_back = threading.Event()

    def handle(order, transaction):
        copy(order, transaction)
        if order.value() == b"2" and not is_back.is_set():
            raise ExceptionGroup("calls", [ConnectionRefusedError("prices are down")])

    config = {"partition.assignment.strategy": strategy, "heartbeat.interval.ms": 100}
    options = {"topics": ["orders", "refunds"], "wait_on": [ConnectionError], "dead_letter_topic": "failed"}
    first = start(handle, config, retries=0, **options)
    wait_until(lambda: "prices are down" in str(first.status().waiting_for) and invoices(broker) == ORDERS[:2])
    broker.produce("orders", "5")
    broker.produce("refunds", "refund")
    broker.wait_until_consumed("billing", "refunds")
    second = start(handle, config, retries=0, **options)
    broker.wait_for_assignment("billing", members=2)
    assert group_offsets(broker) == {0: 2}
    assert "waits for a retry of the record at offset 2" in caplog.text

    is_back.set()
    broker.produce("orders", "6")

    assert processors.final_invoices(broker) == [b"0", b"1", b"refund", b"2", b"3", b"4", b"5", b"6"]
    assert broker.records("failed") == []
    wait_until(lambda: first.status().waiting_for is second.status().waiting_for is None)


def test_paused_partition_resumes_without_a_gap_or_a_repeat(broker):
    errors = [TimeoutError(), ValueError(), TimeoutError()]

    def handle(order, transaction):
        if order.offset() == 1 and errors:
            raise errors.pop()
        copy(order, transaction)

    processor(broker, handle, wait_on=TimeoutError, retries=1, batch_records_max=1).run(follow=False)

    assert invoices(broker) == ORDERS


@pytest.mark.parametrize("wait_on", ["ConnectionError", ConnectionError(), [int]])
def test_wait_on_rejects_anything_but_exception_types(exactlog_broker, wait_on):
    with pytest.raises(ConfigError, match="wait_on"):
        processor(exactlog_broker, wait_on=wait_on)


def test_only_a_processor_without_a_connect_timeout_outlasts_a_late_broker(broker, caplog, monkeypatch):
    impatient = processor(broker)
    patient = processor(broker, connect_timeout_s=None)
    broker.kill()
    monkeypatch.setattr(clients, "_CONNECT_STEP_S", 0.1)
    monkeypatch.setattr(clients, "monotonic", count(step=20).__next__)  # each attempt seems to take 20 s

    with ThreadPoolExecutor() as threads:
        running = threads.submit(patient.run, follow=False)
        try:
            wait_until(lambda: "waits for the broker at" in caplog.text)
            with pytest.raises(RetriableError, match="within 30 s"):
                impatient.run()
            assert patient.status().waiting_for.startswith("the broker at")
            assert patient.status().is_healthy
        finally:
            monkeypatch.undo()
            broker.restart()
        running.result()

    assert invoices(broker) == ORDERS


def test_start_that_takes_several_steps_logs_no_outage(broker, caplog, monkeypatch):
    monkeypatch.setattr(clients, "_CONNECT_STEP_S", 0.001)

    processor(broker, connect_timeout_s=None).run(follow=False)

    assert invoices(broker) == ORDERS
    assert "waits for the broker" not in caplog.text


def test_rejected_login_stops_a_processor_without_a_connect_timeout():
    with Broker(security=True) as broker, pytest.raises(FatalError, match="log in"):
        processor(broker, config={"sasl.password": "wrong"}, connect_timeout_s=None).run()


def test_expired_transactional_id_is_replaced(broker, start):
    start(lambda *_: None)
    broker.wait_until_consumed("billing", "orders")
    broker.clock.advance_ms(8 * 86_400_000)
    broker.produce("orders", "5")

    wait_until(lambda: group_offsets(broker) == {0: 6})


def test_new_dead_letter_topic_accepts_the_letter_of_a_large_record(broker):
    broker.create_topic("scans", config={"max.message.bytes": 3_000_000})
    broker.produce("scans", bytes(2_000_000))

    processor(broker, topics=["scans"], dead_letter_topic="new", retries=0).run(follow=False)

    assert [len(letter.value) for letter in broker.records("new")] == [2_000_000]


@pytest.mark.parametrize("has_size_policy", [False, True])
def test_missing_dead_letter_topic_keeps_its_letters(expiring_broker, caplog, has_size_policy):
    broker = expiring_broker
    if has_size_policy:
        broker.faults.fail("CreateTopics", "POLICY_VIOLATION", when=lambda sent: "max.message.bytes" in repr(sent))

    processor(broker, fail_at_two, dead_letter_topic="new", retries=0).run(follow=False)
    broker.clock.advance_ms(8 * 86_400_000)

    assert [letter.value for letter in broker.records("new")] == [b"2"]
    assert invoices(broker) == []
    assert "has limited retention" not in caplog.text


@pytest.mark.parametrize("topic", ["failed", "denied"])
def test_dead_letter_topic_that_may_expire_gets_one_warning(expiring_broker, caplog, topic):
    broker = expiring_broker
    broker.faults.fail("CreateTopics", "TOPIC_AUTHORIZATION_FAILED")

    processor(broker, dead_letter_topic=topic).run(follow=False)

    assert caplog.text.count("retention.ms=-1") == 1
    assert invoices(broker) == ORDERS


def test_redriven_record_is_skipped_only_by_other_groups_in_its_topic(broker):
    for group, topic in [("billing", "orders"), ("audit", "orders"), ("audit", "carts")]:
        headers = [pass_header(group, []), redrive_header(group_id=group, topic=topic)]
        broker.produce("orders", f"{group} {topic}", headers=headers)

    def forward(order, transaction):
        transaction.send("invoices", order.value(), headers=order.headers())

    processor(broker, forward).run(follow=False)

    found = [(each.value, each.headers) for each in broker.records("invoices")[5:]]
    assert found == [(b"billing orders", ()), (b"audit carts", ())]


def test_header_name_that_is_not_text_does_not_fail_its_record(broker):
    producer = Producer(broker.client_config())
    producer.produce("orders", "5", headers=[(b"\xff", b"")])
    assert producer.flush() == 0

    processor(broker).run(follow=False)

    assert invoices(broker) == [*ORDERS, b"5"]


def test_output_that_its_topic_accepts_is_not_a_dead_letter(broker):
    broker.create_topic("documents", config={"max.message.bytes": 3_000_000})

    def handle(order, transaction):
        if order.offset() == 0:
            transaction.send("documents", bytes(2_000_000))
            for _ in range(5):
                transaction.send("invoices", bytes(1_500))

    processor(broker, handle, retries=0).run(follow=False)

    assert (len(broker.records("documents")), len(invoices(broker))) == (1, 5)


def test_rejected_output_does_not_repeat_its_neighbours(broker):
    configure(broker, "invoices", {"cleanup.policy": "compact"})
    broker.faults.delay("Produce", 30)
    calls = []

    def handle(order, transaction):
        calls.append(order.value())
        transaction.send("invoices", order.value(), key=None if order.offset() == 2 else order.value())

    processor(broker, handle, {"batch.num.messages": 1}, dead_letter_topic="failed").run(follow=False)

    assert calls == ORDERS
    assert invoices(broker) == [b"0", b"1", b"3", b"4"]


def test_output_is_stored_after_rejected_offsets_although_its_first_response_was_lost(broker):
    fail = broker.faults.fail
    lost = broker.faults.fail_after("Produce", "REQUEST_TIMED_OUT", when=lambda _: not rejected.hits, times=5)
    fail("AddOffsetsToTxn", "CONCURRENT_TRANSACTIONS", when=lambda _: not lost.hits)
    rejected = fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)

    processor(broker, batch_records_max=1).run(follow=False)

    assert rejected.hits == 1
    assert invoices(broker) == ORDERS


@pytest.mark.parametrize("discards", [True, False])
def test_only_an_abort_that_discards_a_record_replaces_the_producer(broker, discards):
    """Apache Kafka would take the next record of the same producer for a duplicate of the discarded one."""
    broker.create_topic("reports", config={"max.message.bytes": 100})
    starts = broker.faults.delay("InitProducerId", 1, when=lambda request: request.producer_id < 0)
    if not discards:
        broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)

    def handle(order, transaction):
        copy(order, transaction)
        if discards and order.offset() == 0:
            transaction.send("missing")  # it stays queued, like a record whose response was lost
            transaction.send("reports", bytes(200))

    processor(broker, handle, dead_letter_topic="failed", retries=0).run(follow=False)

    assert (starts.hits > 1) is discards
    assert invoices(broker) == ORDERS[discards:]


def test_stop_during_a_commit_in_an_outage_waits_for_only_one_transaction_timeout(broker):
    def copy_and_stop(order, transaction):
        processors.copy(order, transaction)
        broker.kill()
        billing.stop()
        stopped_at.append(time.monotonic())

    stopped_at = []
    timeout_s = 6
    billing = processor(broker, copy_and_stop, {"transaction.timeout.ms": timeout_s * 1000})

    billing.run()

    assert time.monotonic() - stopped_at[0] < 2 * timeout_s
