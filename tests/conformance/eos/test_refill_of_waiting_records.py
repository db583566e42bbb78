"""A refill of a processor with `delays_s` or `retry_delays_s` decides as the first run did."""

from collections import Counter

import pytest
from confluent_kafka import Producer

from exactlog.client import TopicPartition
from exactlog.eos import DataLossError
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.test_refill import TEN, order, sent
from tests.http.support import with_client

broker = processors.broker
books = test_refill.books


class FlakyBilling:
    """Fails each order as often as `failures` says. After the restore, every call would succeed."""

    def __init__(self, broker, books, failures, **options):
        self._broker, self._books, self._failures = broker, books, Counter(failures)
        self._options = {"retry_delays_s": [600, 600], "dead_letter_topic": "failed", "clock": broker.clock, **options}

    def run(self, *, after_s=0, **options):
        self._broker.clock.advance_ms(after_s * 1000)
        self._books.run(self._broker, self._bill, **self._options | options)

    def _bill(self, record, transaction):
        self._failures[number := int(record.value())] -= 1
        assert self._failures[number] < 0
        self._books.bill(record, transaction)


@pytest.mark.parametrize("steps_after", [[600, 600], []])
def test_refill_handles_only_the_call_that_succeeded(broker, books, caplog, steps_after):
    # 1 and 2 fail first before the backup. 2 and 8 become letters, and 9 still waits at the restore.
    billing = FlakyBilling(broker, books, {1: 2, 2: 3, 6: 1, 7: 2, 8: 3, 9: 1})
    billing.run()
    books.back_up()
    order(broker, 5, 6, 7, 8)
    for seconds in (0, 600, 600):
        billing.run(after_s=seconds)
    order(broker, 9)
    billing.run()
    books.restore()

    billing.run(refill=True, retry_delays_s=steps_after)
    billing.run(after_s=600, retry_delays_s=steps_after)

    assert books.calls == [5, 6, 1, 7, 9]
    assert books.rows() == sent(broker) == [0, 1, 3, 4, 5, 6, 7, 9]
    assert "from offset 0" not in caplog.text


def test_refill_places_a_timeout_after_earlier_input_and_its_retries(broker, books):
    broker.create_topic("timeouts")
    billing = FlakyBilling(broker, books, {6: 1}, topics=["timeouts", "orders"], delays_s={"timeouts": 300})
    billing.run()
    books.back_up()
    books.calls.clear()
    order(broker, 100, topic="timeouts")
    broker.clock.advance_ms(100_000)
    order(broker, 5, 6)
    billing.run()
    billing.run(after_s=600)
    broker.clock.advance_ms(60_000)
    order(broker, 7)
    order(broker, 101, topic="timeouts")
    billing.run()
    assert books.calls == [5, 6, 100, 7]
    books.restore()

    billing.run(refill=True)
    assert books.calls == [5, 6, 100, 7]
    billing.run(after_s=300)
    assert books.rows() == sent(broker) == [*TEN[:8], 100, 101]


def test_refill_stops_if_a_deleted_retry_may_have_been_for_its_records(broker, books):
    billing = FlakyBilling(broker, books, {5: 1})
    billing.run()
    books.back_up()
    order(broker, 5)
    billing.run()
    retries = TopicPartition("billing.exactlog-retry-1", 0)
    billing.run(after_s=600)
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({retries: 1}))
    books.restore()

    with pytest.raises(DataLossError):
        billing.run(refill=True)


def test_refill_needs_no_retry_that_the_backup_had_passed(broker, books):
    billing = FlakyBilling(broker, books, {2: 1})
    billing.run()
    billing.run(after_s=600)
    books.back_up()
    retries = TopicPartition("billing.exactlog-retry-1", 0)
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({retries: 1}))
    order(broker, 5)
    billing.run()
    books.restore()

    billing.run(refill=True)

    assert books.rows() == TEN[:6]


def refill_behind(broker, books, payments_ms):
    """Return the calls of a refill, with a timeout that is due at 10 minutes, and payments at these times."""
    broker.create_topic("timeouts")
    billing = FlakyBilling(broker, books, {}, topics=["timeouts", "orders"], delays_s={"timeouts": 600})
    billing.run()
    books.back_up()
    producer, start_ms = Producer(broker.client_config()), broker.clock.now_ms()
    broker.clock.advance_ms(max(payments_ms))
    producer.produce("timeouts", "1000", timestamp=start_ms)
    for number, at_ms in enumerate(payments_ms, 5):
        producer.produce("orders", str(number), timestamp=start_ms + at_ms)
    assert producer.flush() == 0
    billing.run()
    books.restore()
    billing.run(refill=True)
    return books.calls


@pytest.mark.parametrize(("fast", "punctual"), [(1, 1), (3, 50), (100, 3)])
def test_refill_places_a_timeout_after_payments_behind_a_fast_clock(broker, books, fast, punctual):
    calls = refill_behind(broker, books, [45 * 60_000] * fast + [60_000] * punctual)

    assert calls == [*range(5, 5 + fast + punctual), 1000]


def test_refill_does_not_delay_a_timeout_for_a_record_that_arrived_hours_late(broker, books):
    assert refill_behind(broker, books, [60_000, 3 * 3_600_000, 120_000]) == [5, 1000, 6, 7]
