"""A worker keeps one entry for a run of a partition's records, and each of them still has its own outcome."""

import json
import random
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
from confluent_kafka import Message

from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.input.inbox import records_in
from exactlog.eos.processing.records import records_of
from exactlog.eos.runtime.interruptions import RestartNeededError
from exactlog.eos.runtime.status import WaitReasons
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.processors import counts, processor
from tests.support.waiting import TIMEOUT_S, wait_until

start = processors.start

COUNT = 900
PARTITIONS = 3


@dataclass
class Order:
    number: int


@pytest.fixture
def broker():
    with Broker() as broker:
        broker.create_topic("orders", PARTITIONS)
        broker.create_topic("invoices", config={"max.message.bytes": 20_000})
        fill(Judge(broker.bootstrap_servers), "orders", range(COUNT))
        yield broker


@pytest.fixture
def run_lengths(monkeypatch):
    """The number of calls in each entry that was handled."""

    def note(assignment, pending, outputs):
        lengths.append(len(records_of(pending.record)))
        finish(assignment, pending, outputs)

    lengths, finish = [], Assignment.finish
    monkeypatch.setattr(Assignment, "finish", note)
    return lengths


def fill(judge, topic, numbers):
    judge.fill(topic, [b'{"number": %d}' % number for number in numbers], partitions=PARTITIONS)


def numbers_in(broker, topic):
    return [json.loads(each.value)["number"] for each in broker.records(topic)]


def assert_in_the_order_of_each_partition(billed, expected):
    def by_partition(number):
        return number % PARTITIONS

    assert sorted(billed, key=by_partition) == sorted(expected, key=by_partition)


def bill(order: Order, transaction, *, topic="invoices"):
    """Send no invoice, one or two, so that a wrong division of a run's output shows."""
    for _ in range(order.number // PARTITIONS % 3):
        transaction.send(topic, order)


def invoices_of(numbers):
    return [number for number in numbers for _ in range(number // PARTITIONS % 3)]


@pytest.mark.parametrize("has_database", [False, True])
def test_record_inside_a_run_fails_alone(broker, tmp_path, run_lengths, has_database):
    raising, once, rejected = {400, 403, 899}, {500, 700}, {610}

    def bill_most(order: Order, transaction):
        calls.append(order.number)
        bill(order, transaction)
        if order.number in raising or (order.number in once and calls.count(order.number) == 1):
            raise ValueError("no price")
        if order.number in rejected:
            transaction.send("invoices", bytes(30_000))

    calls = []
    database = f"sqlite:///{tmp_path}/shop.db" if has_database else None
    worker = processor(broker, bill_most, retries=1, dead_letter_topic="failed", database=database)
    worker.run(follow=False)

    good = [number for number in range(COUNT) if number not in raising | rejected]
    assert_in_the_order_of_each_partition(numbers_in(broker, "invoices"), invoices_of(good))
    assert sorted(numbers_in(broker, "failed")) == sorted(raising | rejected)
    assert all(calls.count(number) == 1 for number in good if number not in once)
    assert counts(worker, "records_total") == {"handled": len(good), "dead_letter": len(raising | rejected)}
    assert max(run_lengths) > 10


def test_no_transaction_takes_more_records_of_a_run_than_its_limit(broker):
    worker = processor(broker, bill, batch_records_max=7)
    worker.run(follow=False)

    assert counts(worker, "commit_seconds_count")["committed"] >= COUNT / 7
    assert_in_the_order_of_each_partition(numbers_in(broker, "invoices"), invoices_of(range(COUNT)))


def rebalanced_inside_a_chunk(change):
    """Poll orders-0 with a consumer that calls `change` after it has taken offset 1, and that still returns it."""

    def consume(_count, _timeout_s):
        change(assignment)
        return [Message("orders", 0, 1)]

    consumer = SimpleNamespace(poll=lambda _: Message("orders", 0, 0), consume=consume)
    assignment = Assignment(consumer, WaitReasons("billing"), pytest.fail)
    assignment.begin(("orders", 0), 0)
    list(assignment.poll(0, 2, run_bytes_max=10_000))
    return [each.offset() for each in records_in(assignment.ready(), 10)]


def revoke(assignment):
    assignment.end(assignment.partitions["orders", 0])


def test_chunk_from_an_earlier_assignment_of_its_partition_restarts_the_clients():
    with pytest.raises(RestartNeededError):
        rebalanced_inside_a_chunk(lambda assignment: (revoke(assignment), assignment.begin(("orders", 0), 0)))


def test_chunk_is_dropped_with_its_partition_and_kept_if_another_is_added():
    assert rebalanced_inside_a_chunk(revoke) == []
    assert rebalanced_inside_a_chunk(lambda assignment: assignment.begin(("orders", 1), 0)) == [0, 1]


@pytest.mark.slow
@pytest.mark.parametrize(
    "config",
    [{}, {"partition.assignment.strategy": "cooperative-sticky"}, {"group.protocol": "consumer"}],
    ids=["eager", "cooperative", "consumer"],
)
def test_runs_are_billed_once_through_rebalances_and_lost_responses(broker, start, run_lengths, config):
    draw, judge, count = random.Random(1), Judge(broker.bootstrap_servers), COUNT
    workers = [start(bill, config)]
    for api in ("Produce", "TxnOffsetCommit", "EndTxn", "AddOffsetsToTxn", "Fetch", "EndTxn"):
        fault = broker.faults.drop_response(api, times=1, **({"topic": "invoices"} if api == "Produce" else {}))
        abort = broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)
        workers.append(start(bill, config))
        if len(workers) > PARTITIONS - 1:
            workers.pop(draw.randrange(len(workers) - 1)).stop()
        fill(judge, "orders", range(count, count := count + COUNT))
        wait_until(lambda: abort.hits)  # noqa: B023  it is called within this iteration
        while not fault.hits:  # the abort may have taken the only request
            fill(judge, "orders", range(count, count := count + PARTITIONS))
            broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
    broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)

    assert_in_the_order_of_each_partition(numbers_in(broker, "invoices"), invoices_of(range(count)))
    assert max(run_lengths) > 10
