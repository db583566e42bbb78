"""A processor's metrics. A record counts at most once, when its effect is committed."""

import asyncio
import pickle
import time
from uuid import uuid4

import pytest
from confluent_kafka import Producer

from exactlog.eos import FatalError, RecordFailedError
from exactlog.testing import Broker
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import (
    ORDERS,
    copy,
    counts,
    fail_at_two,
    final_invoices,
    invoices,
    of_kind,
    processor,
)
from tests.conformance.eos.test_refill import order, redrive
from tests.http.support import with_client
from tests.support.other_processes import in_a_fork
from tests.support.waiting import wait_until

broker = processors.broker
start = processors.start
books = test_refill.books

FAILING = 'exactlog_processor_failing{group="billing"}'
LATENCY = 'exactlog_processor_latency_seconds_{}{{group="billing"}}'


def records(worker):
    return counts(worker, "records_total")


def test_every_series_exists_before_the_first_run(broker):
    billing = processor(broker, fail_at_two, retries=0, dead_letter_topic="failed")
    before = billing.metrics.snapshot()
    outcomes = ("handled", "postponed", "dead_letter", "refilled")

    billing.run(follow=False)

    assert set(before.values()) == {0}
    assert billing.metrics.snapshot().keys() == before.keys()
    assert {name.removeprefix("exactlog_processor_") for name in before if "_bucket" not in name} == {
        *(f'records_total{{group="billing",outcome="{each}"}}' for each in outcomes),
        *(
            f'{name}_seconds_{part}{{group="billing",outcome="{outcome}"}}'
            for name, results in [("handler", "returned raised"), ("commit", "committed aborted unknown")]
            for outcome in results.split()
            for part in ("sum", "count")
        ),
        *(f'{name}{{group="billing"}}' for name in ("latency_seconds_sum", "latency_seconds_count")),
        *(f'{name}{{group="billing"}}' for name in ("failing", "stalled_seconds", "overdue_seconds")),
    }


@pytest.mark.sample(3)
@pytest.mark.parametrize("size", [2, 1_000])
@pytest.mark.parametrize("kind", processors.KINDS)
def test_record_counts_once_through_retries_and_an_abort(broker, tmp_path, kind, size):
    broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", times=1)
    options = of_kind(kind, fail_at_two, tmp_path)
    billing = processor(broker, dead_letter_topic="failed", batch_records_max=size, **options)

    billing.run(follow=False)

    assert records(billing) == {"handled": 4, "dead_letter": 1}
    assert counts(billing, "handler_seconds_count") == {"returned": 4, "raised": 3}
    commits = counts(billing, "commit_seconds_count")
    assert (commits.keys(), commits["aborted"]) == ({"committed", "aborted"}, 1)


def test_record_does_not_count_before_its_commit(broker, start):
    with broker.faults.drop("EndTxn") as commit:
        running = start()
        commit.wait_for_hits()
        assert counts(running, "handler_seconds_count")
        assert records(running) == {}
        broker.kill()
    broker.restart()

    assert final_invoices(broker) == ORDERS
    wait_until(lambda: records(running) == {"handled": 5})


def test_commit_with_an_unknown_outcome_counts_no_record(broker):
    broker.faults.fail_after("EndTxn", "PRODUCER_FENCED", times=1)
    billing = processor(broker)

    billing.run(follow=False)

    assert invoices(broker) == ORDERS
    assert counts(billing, "commit_seconds_count")["unknown"] == 1
    assert records(billing) == {"handled": len(ORDERS) - 1}  # the first batch had one record


def test_record_with_rejected_output_counts_only_as_a_dead_letter(broker):
    def send(record, transaction):
        transaction.send("invoices", b"x" * 3_000 if record.value() == b"2" else b"")

    billing = processor(broker, send, retries=0, dead_letter_topic="failed")

    billing.run(follow=False)

    assert records(billing) == {"handled": 4, "dead_letter": 1}


@pytest.mark.slow
@pytest.mark.parametrize("concurrency", [1, 4])
def test_record_counts_only_for_the_worker_that_commits_it_after_a_rebalance(broker, start, concurrency):
    with broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", transactional_id="billing-a"):
        first = start(name="a", concurrency=concurrency)
        wait_until(lambda: counts(first, "handler_seconds_count") and counts(first, "commit_seconds_count"))
        second = start(name="b", concurrency=concurrency)
        broker.wait_for_assignment("billing", members=2)
        first.stop()
        first.result()

    assert final_invoices(broker) == ORDERS
    wait_until(lambda: records(second) == {"handled": 5})
    assert records(first) == {}


def test_record_counts_at_its_sql_commit_and_not_again_when_its_stored_output_is_sent(broker, books):
    first, second = (processor(broker, books.bill, database=books.url) for _ in range(2))
    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(FatalError):
        first.run(follow=False)
    stored = len(books.rows())

    second.run(follow=False)

    assert invoices(broker) == ORDERS
    assert (records(first), records(second).get("handled", 0)) == ({"handled": stored}, 5 - stored)
    assert "unknown" not in counts(first, "commit_seconds_count")


def test_records_of_a_batch_that_the_database_rolls_back_count_once(broker, books):
    def bill(record, transaction):
        books.bill(record, transaction)
        if record.value() == b"2":
            transaction.db.execute("INSERT OR ROLLBACK INTO billed (rowid) VALUES (1)")

    billing = processor(broker, bill, database=books.url, retries=0, dead_letter_topic="failed")

    billing.run(follow=False)

    assert books.calls.count(1) == 2
    assert records(billing) == {"handled": 4, "dead_letter": 1}


def test_refilled_records_count_apart_and_have_no_latency(broker, books):
    books.failing = {6}
    books.lose_five_orders(broker, dead_letter_topic="failed")
    billing = processor(broker, books.bill, database=books.url, dead_letter_topic="failed")

    billing.run(follow=False, refill=True)

    assert records(billing) == {"refilled": 4}
    assert billing.metrics.snapshot()[LATENCY.format("count")] == 0


@pytest.mark.sample(1)
@pytest.mark.parametrize("kind", ["plain", "tasks", "sqlite"])
def test_redriven_record_counts_only_for_its_own_group(broker, tmp_path, kind):
    processor(broker, fail_at_two, retries=0, dead_letter_topic="failed").run(follow=False)
    with_client(broker.bootstrap_servers, redrive)
    billing, audit = processor(broker), processor(broker, group="audit", **of_kind(kind, copy, tmp_path))

    billing.run(follow=False)
    audit.run(follow=False)

    assert (records(billing), records(audit)) == ({"handled": 1}, {"handled": 5})


@pytest.mark.parametrize(("age_s", "bound"), [(1_000, "3600"), (-1_000, "0.01")], ids=["old", "future"])
def test_latency_is_the_age_of_the_first_record(age_s, bound):
    with Broker() as broker:
        producer = Producer({**broker.client_config(), "log_level": 0})
        producer.produce("orders", "1", timestamp=int(time.time() - age_s) * 1000)
        producer.flush()
        billing = processor(broker)

        billing.run(follow=False)

    series = billing.metrics.snapshot()
    filled = [name for name, value in series.items() if "latency_seconds_bucket" in name and value]
    assert filled[0].endswith(f'le="{bound}"}}')
    assert series[LATENCY.format("sum")] >= max(age_s, 0)


def test_failing_is_set_during_a_retry_and_after_a_failure(broker):
    def bill(record, transaction):
        if error is not None:
            raise error
        copy(record, transaction)

    async def run():
        nonlocal error
        running = asyncio.create_task(billing.run_async())
        await asyncio.to_thread(wait_until, lambda: billing.metrics.snapshot()[FAILING])
        error = ValueError()
        with pytest.raises(RecordFailedError):
            await running

    error = ConnectionError()
    billing = processor(broker, bill, retries=0, wait_on=ConnectionError)
    asyncio.run(run())
    assert billing.metrics.snapshot()[FAILING] == 1
    error = None

    billing.run(follow=False)

    assert billing.metrics.snapshot()[FAILING] == 0


def test_counts_continue_in_the_next_run_and_survive_pickling(broker):
    billing = processor(broker)
    billing.run(follow=False)
    order(broker, 5)

    billing.run(follow=False)

    assert records(billing) == records(pickle.loads(pickle.dumps(billing))) == {"handled": 6}


def test_forked_child_counts_only_its_own_records(broker):
    def continue_in_the_child():
        assert records(billing) == {}
        billing.run(follow=False)
        assert records(billing) == {"handled": 1}

    billing = processor(broker)
    billing.run(follow=False)
    order(broker, 5)

    assert in_a_fork(continue_in_the_child) == ""
    assert records(billing) == {"handled": 5}


def test_group_given_as_a_uuid_is_labelled_with_its_text(broker):
    group = uuid4()
    billing = processor(broker, group=group)

    billing.run(follow=False)

    assert billing.metrics.snapshot()[f'exactlog_processor_records_total{{group="{group}",outcome="handled"}}'] == 5
