"""`Processor(retry_delays_s=...)`."""

import copy as copying
from contextlib import suppress

import pytest

from exactlog.core.group.retry_format import RetrySource, encode_retry_headers
from exactlog.eos import RecordFailedError
from exactlog.errors import DecodeError
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import (
    KINDS,
    ORDERS,
    copy,
    counts,
    fail_at_two,
    group_offsets,
    invoices,
    of_kind,
    processor,
)
from tests.conformance.eos.test_refill import redrive
from tests.http.support import with_client

broker = processors.broker

OTHERS = [b"0", b"1", b"3", b"4"]
FIRST, SECOND = "billing.exactlog-retry-1", "billing.exactlog-retry-2"
STEPS = {"retry_delays_s": [600, 3600], "dead_letter_topic": "failed"}


def topic_names(broker):
    return {each.name for each in with_client(broker.bootstrap_servers, lambda client: client.list_topics())}


def run_after(broker, seconds, worker):
    broker.clock.advance_ms(seconds * 1000)
    worker.run(follow=False)


@pytest.mark.sample(2)
@pytest.mark.parametrize("kind", KINDS)
def test_failed_record_gets_one_call_in_each_step_and_becomes_an_ordinary_letter(broker, tmp_path, kind):
    seen = []

    def handle(order, transaction):
        if order.value() == b"2":
            shown = copying.copy(order) if order.leader_epoch() is None else order
            position = shown.topic(), shown.partition(), shown.offset(), shown.timestamp()
            seen.append((*position, shown.key(), shown.headers(), len(shown)))
        fail_at_two(order, transaction)

    worker = processor(broker, clock=broker.clock, **STEPS, **of_kind(kind, handle, tmp_path))
    calls = []
    for seconds in (0, 600, 3000, 600):
        run_after(broker, seconds, worker)
        calls.append(len(seen))

    assert calls == [1, 2, 2, 3]
    assert seen == [("orders", 0, 2, (1, broker.records("orders")[2].timestamp_ms), b"k", [("by", b"ada")], 1)] * 3
    assert invoices(broker) == OTHERS
    [letter] = broker.records("failed")
    assert (letter.key, letter.value) == (b"k", b"2")
    assert dict(letter.headers) == {
        "by": b"ada",
        "exactlog.pass": dict(broker.records(FIRST)[0].headers)["exactlog.pass"],
        "__dlq.errors.topic": b"orders",
        "__dlq.errors.partition": b"0",
        "__dlq.errors.offset": b"2",
        "__dlq.errors.group": b"billing",
        "__dlq.errors.message": b"ValueError: no price",
    }
    assert counts(worker, "records_total") == {"handled": 4, "postponed": 2, "dead_letter": 1}


def test_redrive_resends_a_letter_once_and_it_gets_all_steps_again(broker):
    worker = processor(broker, fail_at_two, retry_delays_s=[0], dead_letter_topic="failed")
    for _ in range(2):
        worker.run(follow=False)
    with_client(broker.bootstrap_servers, redrive)
    errors = [ValueError()]

    def fail_once(order, transaction):
        if errors:
            raise errors.pop()
        copy(order, transaction)

    for _ in range(2):
        processor(broker, fail_once, retry_delays_s=[0], dead_letter_topic="failed").run(follow=False)

    assert invoices(broker) == [*OTHERS, b"2"]
    assert (len(broker.records(FIRST)), len(broker.records("failed"))) == (2, 1)


def test_immediate_retries_apply_only_before_the_first_step(broker):
    worker = processor(broker, fail_at_two, retries=1, retry_delays_s=[0], dead_letter_topic="failed")
    for _ in range(2):
        worker.run(follow=False)

    assert counts(worker, "handler_seconds_count") == {"returned": 4, "raised": 3}
    assert len(broker.records("failed")) == 1


@pytest.mark.parametrize("concurrency", [1, 4])
def test_last_failure_without_a_dead_letter_topic_stops_the_run(broker, concurrency):
    worker = processor(broker, fail_at_two, retry_delays_s=[0], concurrency=concurrency)

    with pytest.raises(RecordFailedError) as caught:
        worker.run()

    assert (caught.value.topic, caught.value.offset) == (FIRST, 0)
    assert group_offsets(broker) == {0: 5}
    processor(broker).run(follow=False)
    assert invoices(broker) == [*OTHERS, b"2"]


def test_interrupted_call_uses_up_no_step(broker):
    processor(broker, fail_at_two, clock=broker.clock, **STEPS).run(follow=False)

    def interrupt(order, transaction):
        raise KeyboardInterrupt

    with suppress(KeyboardInterrupt):
        run_after(broker, 600, processor(broker, interrupt, clock=broker.clock, **STEPS))
    processor(broker, clock=broker.clock, **STEPS).run(follow=False)

    assert invoices(broker) == [*OTHERS, b"2"]
    assert broker.records(SECOND) == broker.records("failed") == []


@pytest.mark.parametrize("steps", [[600], []])
def test_removed_step_strands_no_record(broker, steps):
    failing = processor(broker, fail_at_two, clock=broker.clock, **STEPS)
    for seconds in (0, 600):
        run_after(broker, seconds, failing)
    fixed = processor(broker, retry_delays_s=steps, clock=broker.clock)

    fixed.run(follow=False)
    assert invoices(broker) == OTHERS
    run_after(broker, STEPS["retry_delays_s"][1], fixed)

    assert invoices(broker) == [*OTHERS, b"2"]


def test_run_creates_only_the_topics_of_its_steps_and_lists_no_others():
    with Broker(config={"log.retention.ms": 60_000}) as broker:
        broker.produce("orders", "tea")
        broker.create_topic("invoices")
        config = {"allow.auto.create.topics": True}
        before = topic_names(broker)

        processor(broker, config=config).run(follow=False)
        assert {each for each in topic_names(broker) - before if "retry" in each} == set()

        processor(broker, config=config, retry_delays_s=[600]).run(follow=False)
        assert {each for each in topic_names(broker) - before if "retry" in each} == {FIRST}


def test_group_whose_name_fits_no_topic_runs_without_retry_steps(broker):
    processor(broker, group="billing/eu").run(follow=False)

    assert invoices(broker) == ORDERS


def test_pattern_skips_the_retries_of_another_group_and_a_name_reads_them(broker):
    processor(broker, fail_at_two, group="orders-eu", retry_delays_s=[600]).run(follow=False)
    seen = []

    def note(record, _transaction):
        seen.append((record.topic(), record.value()))

    processor(broker, note, group="audit", topics=["^orders.*"]).run(follow=False)
    processor(broker, note, group="support", topics=["orders-eu.exactlog-retry-1"]).run(follow=False)

    assert seen == [*(("orders", each) for each in ORDERS), ("orders-eu.exactlog-retry-1", b"2")]


def test_pattern_that_matches_its_own_retry_topic_keeps_the_delay(broker):
    options = {"group": "orders-eu", "topics": ["^orders.*"], "retry_delays_s": [600], "clock": broker.clock}
    processor(broker, fail_at_two, **options).run(follow=False)
    fixed = processor(broker, **options)

    fixed.run(follow=False)
    assert invoices(broker) == OTHERS
    run_after(broker, 600, fixed)
    assert invoices(broker) == [*OTHERS, b"2"]


def test_retry_of_a_newer_format_stops_the_run(broker):
    *headers, (name, source) = encode_retry_headers([], RetrySource("orders", 0, 2, 1, 0), "failed")
    processor(broker, retry_delays_s=[600]).run(follow=False)  # a new group would skip the retry
    broker.produce(FIRST, "2", headers=dict([*headers, (name, b"2" + source[1:])]))

    with pytest.raises(DecodeError):
        processor(broker, dead_letter_topic="failed").run(follow=False)

    assert broker.records("failed") == []
