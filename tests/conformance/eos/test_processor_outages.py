"""An outage in a handler makes no dead letters, and the processor recovers from it."""

import pytest

from exactlog.client.transactions import OutcomeUnknownError
from exactlog.eos.processing.input import assignment
from exactlog.errors import Retriable, UnavailableError
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, final_invoices, invoices, of_kind, processor
from tests.support.waiting import wait_until

broker = processors.broker
start = processors.start

LETTERS = {"dead_letter_topic": "failed", "retries": 0}


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(assignment, "retry_pause_s", lambda _: 0)


def failing_twice(error):
    def handle(order, transaction):
        copy(order, transaction)
        if order.offset() == 2 and errors:
            raise errors.pop()

    errors = [error] * 2
    return handle


@pytest.mark.parametrize(("kind", "error"), [("plain", Retriable), ("tasks", Retriable), ("sqlite", UnavailableError)])
def test_outage_that_exactlog_reports_needs_no_wait_on(broker, tmp_path, kind, error):
    processor(broker, **of_kind(kind, failing_twice(error("down")), tmp_path), **LETTERS).run(follow=False)
    assert (invoices(broker), broker.records("failed")) == (ORDERS, [])


def test_unknown_outcome_is_not_waited_on(broker):
    processor(broker, failing_twice(OutcomeUnknownError("no response")), **LETTERS).run(follow=False)
    assert [each.value for each in broker.records("failed")] == [b"2"]


def test_outage_that_exactlog_reports_goes_to_a_retry_step(broker):
    processor(broker, failing_twice(Retriable("down")), retry_delays_s=[3_600], **LETTERS).run(follow=False)
    assert invoices(broker) == [b"0", b"1", b"3", b"4"]


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_list_that_always_times_out_is_shortened_and_blames_no_record(broker, tmp_path, kind):
    def handle(orders, transaction):
        for order in orders:
            copy(order, transaction)
        if len(orders) > 2:
            raise TimeoutError

    options = of_kind(kind, None, tmp_path)
    processor(broker, handle_batch=handle, wait_on=TimeoutError, **LETTERS, **options).run(follow=False)
    assert (invoices(broker), broker.records("failed")) == (ORDERS, [])


@pytest.mark.slow
@pytest.mark.quick
def test_full_disk_makes_a_worker_keep_its_output_and_name_the_disk(broker, start, caplog):
    def handle(order, transaction):
        calls.append(order.value())
        copy(order, transaction)

    calls = []
    with broker.faults.fail("Produce", "KAFKA_STORAGE_ERROR", topic="invoices"):
        worker = start(handle, {"transaction.timeout.ms": 1_000})
        wait_until(lambda: caplog.text.count("its disk may be full") >= 2)
        assert "disk" in worker.status().waiting_for

    assert (final_invoices(broker), calls) == (ORDERS, ORDERS)
