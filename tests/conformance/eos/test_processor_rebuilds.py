"""A group that was deleted starts again, and its retry topics and dead-letter topic still have the earlier records."""

import pytest
from confluent_kafka import Consumer

from exactlog.client import TopicPartition
from exactlog.client.offset_reset import TO_END, TO_START, reset_offsets
from exactlog.eos import DataLossError, LogChangedError, Processor
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import ORDERS, fail_at_two, invoices, processor, wait_for_group
from tests.conformance.eos.test_processor_retry_steps import FIRST, OTHERS
from tests.conformance.eos.test_refill import LETTERS, TEN, RestorableBooks, add_letter, order, redrive
from tests.conformance.eos.test_refill_of_waiting_records import FlakyBilling
from tests.http.support import with_client
from tests.support.waiting import TIMEOUT_S, wait_until

broker = processors.broker
start = processors.start
books = test_refill.books


def delete_group(broker):
    with_client(broker.bootstrap_servers, lambda client: client.delete_group("billing"))


def reset(broker, topic, target):
    targets = {TopicPartition(topic, 0): target}
    with_client(broker.bootstrap_servers, lambda client: reset_offsets(client, "billing", targets, is_applied=True))


def run_all_steps(billing, **options):
    for seconds in (0, 600, 600):
        billing.run(after_s=seconds, **options)


@pytest.fixture
def steps(broker):
    """Leave a waiting retry of order 2 that is due, and return the options of a later run."""
    options = {"retry_delays_s": [600], "clock": broker.clock}
    processor(broker, fail_at_two, **options).run(follow=False)
    broker.clock.advance_ms(600_000)
    return options


@pytest.fixture
def rebuilt(tmp_path):
    return RestorableBooks(f"sqlite:///{tmp_path}/rebuilt.db")


def test_deleted_group_skips_its_old_retries_and_logs_their_number(broker, books, rebuilt, caplog):
    run_all_steps(FlakyBilling(broker, books, {1: 2, 3: 1}))
    delete_group(broker)

    run_all_steps(FlakyBilling(broker, rebuilt, {3: 1, 4: 2}))

    assert rebuilt.rows() == TEN[:5]
    assert caplog.text.count("starts again, and skips 3 retries") == 1


def test_deleted_group_that_is_reset_to_the_end_skips_its_old_retries(broker, steps):
    delete_group(broker)
    reset(broker, "orders", TO_END)

    processor(broker, **steps).run(follow=False)

    assert invoices(broker) == OTHERS


def test_group_that_is_only_reset_keeps_its_waiting_retries(broker, steps):
    reset(broker, "orders", TO_END)

    processor(broker, **steps).run(follow=False)

    assert invoices(broker) == [*OTHERS, b"2"]


def test_deleted_group_keeps_the_retries_from_an_offset_that_an_operator_has_set(broker, steps):
    delete_group(broker)
    reset(broker, "orders", TO_END)
    reset(broker, FIRST, TO_START)

    processor(broker, **steps).run(follow=False)

    assert invoices(broker) == [*OTHERS, b"2"]


def test_deleted_group_with_its_database_keeps_its_waiting_retries(broker, books):
    billing = FlakyBilling(broker, books, {2: 1})
    billing.run()
    delete_group(broker)
    with pytest.raises(LogChangedError):
        billing.run()

    billing.run(after_s=600, accept_loss=True)

    assert books.rows() == TEN[:5]


def test_later_worker_finds_the_start_although_the_first_got_no_partition(broker, steps, start):
    delete_group(broker)
    with processors.hold(broker, "JoinGroup") as joining:
        first = start(**steps)
        wait_until(lambda: joining.hits)
        assert processors.group_offsets(broker, FIRST) == {0: 2}
        first.stop()
    first.result()

    processor(broker, **steps).run(follow=False)

    assert sorted(invoices(broker)) == sorted([*OTHERS, *ORDERS])


def test_group_that_starts_again_waits_for_a_member_without_offsets_to_leave(broker, steps, start):
    delete_group(broker)
    other = Consumer({**broker.client_config(), "group.id": "billing", "enable.auto.commit": False, "log_level": 0})
    other.subscribe(["orders"])
    wait_until(lambda: other.poll(0.05) or other.assignment())
    wait_for_group(broker, "Stable", 1)

    worker = start(**steps)
    wait_until(lambda: "other members" in str(worker.status().waiting_for))
    other.close()

    broker.wait_until_consumed("billing", ["orders", FIRST], timeout_s=TIMEOUT_S)
    assert invoices(broker) == [*OTHERS, *ORDERS]


@pytest.mark.parametrize("has_retry_positions", [True, False])
def test_refill_from_the_middle_of_a_rebuild_ignores_old_retries_and_skips_old_failures(
    broker, books, rebuilt, has_retry_positions
):
    order(broker, *TEN[5:])
    run_all_steps(FlakyBilling(broker, books, {1: 1, 6: 1, 7: 2, 8: 3, 9: 1}))
    delete_group(broker)
    billing = FlakyBilling(broker, rebuilt, {7: 1})

    def interrupt(record, transaction):
        if record.value() == b"5":
            raise KeyboardInterrupt
        rebuilt.bill(record, transaction)

    with pytest.raises(KeyboardInterrupt):
        rebuilt.run(broker, interrupt, batch_records_max=1, dead_letter_topic="failed", clock=broker.clock)
    rebuilt.back_up()
    run_all_steps(billing)
    rebuilt.restore()
    if not has_retry_positions:  # their worker had not started at the time of the backup
        rebuilt.execute("DELETE FROM exactlog_projections WHERE key LIKE '%exactlog-retry-%'")

    billing.run(refill=True)

    assert rebuilt.calls == [5, 6, 9, 7]
    with_client(broker.bootstrap_servers, redrive)
    billing.run()
    assert rebuilt.rows() == TEN


@pytest.mark.parametrize("takes_lists", [False, True])
@pytest.mark.parametrize("is_redriven_first", [True, False])
def test_rebuild_writes_a_redriven_record_once(broker, books, rebuilt, caplog, *, is_redriven_first, takes_lists):
    def bill_all(records, transaction):
        for record in records:
            rebuilt.bill(record, transaction)

    def run():
        handler = {"handle_batch": bill_all} if takes_lists else {"handle": rebuilt.bill}
        options = {"group": "billing", "topics": ["orders"], "database": f"sqlite:///{rebuilt.path}", **LETTERS}
        Processor(broker.bootstrap_servers, **handler, **options).run(follow=False)

    books.failing = {1, 3}
    books.run(broker, retries=0, **LETTERS)
    if is_redriven_first:
        with_client(broker.bootstrap_servers, redrive)
    delete_group(broker)

    run()
    with_client(broker.bootstrap_servers, redrive)
    run()

    assert rebuilt.rows() == TEN[:5]
    assert caplog.text.count("skips 2 records that became dead letters") == 1
    assert "`exactlog group redrive billing --topic failed`" in caplog.text


def test_rebuild_that_was_interrupted_still_skips_a_failed_record(broker, books, rebuilt):
    def interrupt(record, transaction):
        if record.value() == b"2":
            raise KeyboardInterrupt
        rebuilt.bill(record, transaction)

    books.failing = {3}
    books.run(broker, retries=0, **LETTERS)
    with_client(broker.bootstrap_servers, redrive)
    delete_group(broker)
    with pytest.raises(KeyboardInterrupt):
        rebuilt.run(broker, interrupt, batch_records_max=1, **LETTERS)

    rebuilt.run(broker, accept_loss=True)  # with this option, no check reads all rows of the group

    assert rebuilt.rows() == TEN[:5]


@pytest.mark.parametrize(
    ("value", "options", "rows"),
    [
        (b"5", {}, TEN[:5]),
        (b"5", {"group": "shipping"}, TEN[:6]),
        (b"5", {"is_committed": False}, TEN[:6]),
        (b"from a deleted topic", {}, TEN[:6]),
    ],
)
def test_new_database_lacks_only_a_record_with_a_letter_of_its_group(broker, books, value, options, rows):
    order(broker, 5)
    add_letter(broker, 5, value, **options)

    books.run(broker, **LETTERS)

    assert books.rows() == rows


def test_rebuild_handles_a_failed_record_of_a_compacted_topic(broker, books, rebuilt):
    broker.create_topic("prices", config={"cleanup.policy": "compact"})
    order(broker, 7, topic="prices")
    books.failing = {7}
    books.run(broker, topics=["prices"], retries=0, **LETTERS)
    delete_group(broker)

    rebuilt.run(broker, topics=["prices"], **LETTERS)

    assert rebuilt.rows() == [7]


def test_new_group_that_may_not_read_a_shared_dead_letter_topic_warns_and_runs(broker, books, caplog):
    add_letter(broker, 2, b"2", group="shipping")
    broker.faults.fail("Fetch", "TOPIC_AUTHORIZATION_FAILED", topic="failed")

    books.run(broker, **LETTERS)

    assert books.rows() == TEN[:5]
    assert "may not read failed" in caplog.text


def empty_retry_topic(broker):
    partition = TopicPartition(FIRST, 0)
    end = broker.records(FIRST)[-1].offset + 2  # after its marker
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({partition: end}))


@pytest.mark.parametrize("has_offset", [True, False])
def test_deleted_retry_that_still_waited_stops_the_run(broker, steps, has_offset):
    if not has_offset:  # the partition's worker had died before its first commit
        partitions = [TopicPartition(FIRST, 0)]
        with_client(broker.bootstrap_servers, lambda client: client.delete_offsets("billing", partitions))
    empty_retry_topic(broker)

    with pytest.raises(DataLossError, match=FIRST):
        processor(broker, **steps).run(follow=False)


def test_group_that_starts_again_lacks_no_old_retry_that_was_deleted(broker, steps):
    empty_retry_topic(broker)
    delete_group(broker)

    processor(broker, **steps).run(follow=False)

    assert invoices(broker) == [*OTHERS, *ORDERS]
