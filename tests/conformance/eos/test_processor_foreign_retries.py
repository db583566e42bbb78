"""A worker gets the retry of a topic that it does not read, as after a rollback."""

import pytest

from exactlog.eos import ConfigError
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import KINDS, copy, group_offsets, invoices, of_kind, processor
from tests.conformance.eos.test_processor_retry_steps import FIRST, SECOND
from tests.conformance.eos.test_refill import order, redrive
from tests.conformance.eos.test_refill_of_waiting_records import FlakyBilling
from tests.http.support import with_client

broker = processors.broker
books = test_refill.books

BOTH = ["orders", "refunds"]


def fail_from_four(record, _transaction):
    assert int(record.value()) < 4


@pytest.fixture
def waiting(broker):
    """Leave the retries of order 4 and of refund 9, in that order."""
    broker.create_topic("refunds")
    for topics in (["orders"], BOTH):
        processor(broker, fail_from_four, topics=topics, retry_delays_s=[600], clock=broker.clock).run(follow=False)
        if topics != BOTH:
            order(broker, 9, topic="refunds")
    broker.clock.advance_ms(600_000)
    return {"retry_delays_s": [600, 600], "wait_on": Exception, "clock": broker.clock}


def of_any_kind(kind, folder):
    if kind == "lists":
        return {"handle": None, "handle_batch": lambda records, transaction: [copy(r, transaction) for r in records]}
    return of_kind(kind, copy, folder)


@pytest.mark.sample(3)
@pytest.mark.parametrize("kind", [*KINDS, "lists"])
def test_foreign_retry_becomes_a_letter_without_a_call_a_wait_or_a_step(broker, waiting, tmp_path, kind):
    options = waiting | of_any_kind(kind, tmp_path) | {"dead_letter_topic": "failed"}

    processor(broker, **options).run(follow=False)

    assert (invoices(broker), broker.records(SECOND)) == ([b"4"], [])
    [letter] = broker.records("failed")
    assert (letter.value, dict(letter.headers)["__dlq.errors.topic"]) == (b"9", b"refunds")
    assert b"`exactlog group redrive billing --topic failed`" in dict(letter.headers)["__dlq.errors.message"]
    with_client(broker.bootstrap_servers, redrive)
    processor(broker, topics=BOTH, **options).run(follow=False)
    assert invoices(broker) == [b"4", b"9"]


@pytest.mark.parametrize("kind", ["plain", "tasks", "sqlite"])
def test_foreign_retry_without_a_dead_letter_topic_stops_the_run_and_stays(broker, waiting, tmp_path, kind):
    options = waiting | of_any_kind(kind, tmp_path)

    with pytest.raises(ConfigError) as caught:
        processor(broker, **options).run(follow=False)

    assert "reads refunds" in caught.value.hint
    assert invoices(broker) == [b"4"]
    assert group_offsets(broker, FIRST)[0] <= broker.records(FIRST)[1].offset
    processor(broker, topics=BOTH, **options).run(follow=False)
    assert invoices(broker) == [b"4", b"9"]


def test_retry_of_a_topic_that_a_pattern_selects_reaches_the_handler(broker, waiting):
    processor(broker, topics=["orders", "^ref.*"], **waiting).run(follow=False)

    assert invoices(broker) == [b"4", b"9"]


def test_refill_without_a_topic_skips_its_retries_and_names_the_way_to_their_rows(broker, books, caplog):
    broker.create_topic("refunds")
    billing = FlakyBilling(broker, books, {5: 1, 9: 1}, topics=BOTH)
    billing.run()
    books.back_up()
    order(broker, 5)
    order(broker, 9, topic="refunds")
    for seconds in (0, 600):
        billing.run(after_s=seconds)
    books.restore()

    billing.run(refill=True, topics=["orders"])

    assert books.calls == [5]
    assert "retries of refunds" in caplog.text
    books.restore()
    billing.run(refill=True)
    assert books.rows() == [0, 1, 2, 3, 4, 5, 9]
