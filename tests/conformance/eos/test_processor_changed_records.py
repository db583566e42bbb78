"""Each call, retry and letter gets a record as it is in the topic, whatever an earlier call did to its message."""

import pytest

from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, invoices, of_kind, processor

broker = processors.broker

UNCHANGED = {(b"k", order, (("by", b"ada"),)) for order in ORDERS}


class Changer:
    """A handler that changes every part of its message, and then fails for one order."""

    def __init__(self, output_of_two=None):
        self.seen = set()
        self._output_of_two = output_of_two

    def __call__(self, order, transaction):
        value = order.value()
        self.seen.add((order.key(), value, tuple(order.headers())))
        order.set_key(b"other")
        order.set_value({"parsed": value})
        order.headers().clear()
        order.set_headers([("by", b"bob")])
        transaction.send("invoices", value if value != b"2" else self._output_of_two or int("no price"))


def assert_unchanged(broker, handler):
    [letter] = broker.records("failed")
    assert (letter.key, letter.value, letter.headers[0]) == (b"k", b"2", ("by", b"ada"))
    assert handler.seen == UNCHANGED
    assert invoices(broker) == [b"0", b"1", b"3", b"4"]


@pytest.mark.parametrize("kind", processors.KINDS)
@pytest.mark.sample(3)
def test_repeated_call_and_letter_get_the_unchanged_record(broker, tmp_path, kind):
    handler = Changer()
    processor(broker, **of_kind(kind, handler, tmp_path), dead_letter_topic="failed", retries=1).run(follow=False)
    assert_unchanged(broker, handler)


def test_letter_of_a_successful_call_with_rejected_output_is_unchanged(broker):
    handler = Changer(output_of_two=bytes(3_000))
    processor(broker, handler, dead_letter_topic="failed", retries=0).run(follow=False)
    assert_unchanged(broker, handler)


def test_halves_of_a_list_get_the_unchanged_records(broker):
    def handle(orders, transaction):
        for order in orders:
            handler(order, transaction)

    handler = Changer()
    processor(broker, None, handle_batch=handle, dead_letter_topic="failed", retries=0).run(follow=False)
    assert_unchanged(broker, handler)


def test_retry_step_gets_the_unchanged_record(broker):
    handler = Changer()
    for _ in range(3):  # a run ends before the retries that it has added
        processor(broker, handler, dead_letter_topic="failed", retry_delays_s=[0, 0]).run(follow=False)
    assert_unchanged(broker, handler)
