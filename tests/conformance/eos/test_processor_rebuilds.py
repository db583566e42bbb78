"""A group is rewound or deleted, and the log still has the retries, letters and timeouts of its earlier pass."""

import pytest
from confluent_kafka import Consumer

from exactlog.client import NewRecord, TopicPartition
from exactlog.client.offset_reset import TO_END, TO_START, ResetTarget, reset_offsets
from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.core.group.pass_format import FIRST_FORMAT_PASS
from exactlog.core.group.retry_format import RetrySource, encode_retry_headers
from exactlog.core.group.share.dead_letter_format import decode_dead_letter, redrive_header, redriven_record
from exactlog.eos import DataLossError, LogChangedError, Processor
from exactlog.eos.processing.positions.starts import StartResolver
from exactlog.eos.processing.positions.tracker import PositionTracker
from tests.conformance.eos import processors, test_refill
from tests.conformance.eos.processors import ORDERS, fail_at_two, invoices, processor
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


def report_redrive(broker):
    """Redrive, and return the numbers of resent and of expired letters, and the report's lines."""

    async def run(client):
        redrive = Redrive(client, await plan_redrive(client, "billing", "failed"), lines.append)
        await redrive.apply()
        return redrive.counts.resent, redrive.counts.expired, lines

    lines = []
    return with_client(broker.bootstrap_servers, run)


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


def test_deleted_group_skips_its_old_retries_and_says_so(broker, books, rebuilt, caplog):
    run_all_steps(FlakyBilling(broker, books, {1: 2, 3: 1}))
    delete_group(broker)

    run_all_steps(FlakyBilling(broker, rebuilt, {3: 1, 4: 2}))

    assert rebuilt.rows() == TEN[:5]
    assert "of its earlier pass" in caplog.text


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


@pytest.mark.parametrize("has_retry_positions", [True, False])
def test_refill_from_the_middle_of_a_rebuild_ignores_old_retries_and_letters(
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

    assert rebuilt.calls == [5, 6, 8, 9, 7]
    assert rebuilt.rows() == TEN


@pytest.mark.parametrize("takes_lists", [False, True])
@pytest.mark.parametrize("is_redriven_first", [True, False])
def test_rebuild_writes_a_redriven_record_once(broker, books, rebuilt, *, is_redriven_first, takes_lists):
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
    assert rebuilt.rows() == TEN[:5]
    assert report_redrive(broker)[0] == 0
    run()

    assert rebuilt.rows() == TEN[:5]


def test_rebuild_that_was_interrupted_still_skips_a_redriven_record(broker, books, rebuilt):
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

    rebuilt.run(broker)

    assert rebuilt.rows() == TEN[:5]


def test_rebuild_handles_a_failed_record_of_a_compacted_topic(broker, books, rebuilt):
    broker.create_topic("prices", config={"cleanup.policy": "compact"})
    order(broker, 7, topic="prices")
    books.failing = {7}
    books.run(broker, topics=["prices"], retries=0, **LETTERS)
    delete_group(broker)

    rebuilt.run(broker, topics=["prices"], **LETTERS)

    assert rebuilt.rows() == [7]


def test_new_group_needs_no_permission_to_read_its_dead_letter_topic(broker, books):
    add_letter(broker, 2, b"2")
    denial = broker.faults.fail("Fetch", "TOPIC_AUTHORIZATION_FAILED", topic="failed")

    books.run(broker, **LETTERS)

    assert (books.rows(), denial.hits) == (TEN[:5], 0)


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


def rewind(broker, offset=0, topic="orders"):
    reset(broker, topic, ResetTarget(offset=offset))


@pytest.mark.parametrize(("offset", "again"), [(2, ORDERS[2:]), (3, [b"3", b"4", b"2"])])
@pytest.mark.parametrize("kind", processors.KINDS)
def test_rewind_replaces_a_waiting_retry_only_if_it_covers_the_source(broker, tmp_path, kind, offset, again):
    options = {"retry_delays_s": [600], "clock": broker.clock}
    processor(broker, **processors.of_kind(kind, fail_at_two, tmp_path), **options).run(follow=False)
    rewind(broker, offset)

    for _ in range(2):
        worker = processor(broker, **processors.of_kind(kind, processors.copy, tmp_path), **options)
        worker.run(follow=False, accept_loss="sqlite" in kind)
        broker.clock.advance_ms(600_000)

    assert invoices(broker) == [*OTHERS, *again]


@pytest.mark.parametrize("restart", [rewind, delete_group])
@pytest.mark.parametrize("kind", ["plain", "tasks", "lists"])
def test_replay_sets_each_timeout_again_and_skips_the_old_ones(broker, tmp_path, kind, restart):
    def handle(record, transaction):
        target = "timeouts" if record.topic() == "orders" else "invoices"
        transaction.send(target, record.value(), headers=record.headers())

    def run():
        lists = {"handle": None, "handle_batch": lambda records, txn: [handle(each, txn) for each in records]}
        handler = lists if kind == "lists" else processors.of_kind(kind, handle, tmp_path)
        options = {"topics": ["orders", "timeouts"], "delays_s": {"timeouts": 60}, "clock": broker.clock}
        processor(broker, **handler, **options).run(follow=False)

    broker.create_topic("timeouts")
    run()
    restart(broker)
    run()
    broker.clock.advance_ms(61_000)
    run()

    assert invoices(broker) == ORDERS
    assert all("exactlog.pass" not in dict(each.headers) for each in broker.records("invoices"))


def test_rewind_between_a_record_and_its_redriven_copy_replaces_the_retry_of_that_copy(broker):
    options = {"retry_delays_s": [600], "clock": broker.clock, **LETTERS}
    for _ in range(2):
        processor(broker, fail_at_two, **options).run(follow=False)
        broker.clock.advance_ms(600_000)
    with_client(broker.bootstrap_servers, redrive)
    processor(broker, fail_at_two, **options).run(follow=False)
    rewind(broker, 5)
    broker.clock.advance_ms(600_000)

    processor(broker, **options).run(follow=False)

    assert invoices(broker) == [*OTHERS, b"2"]


def test_retry_waits_until_the_owner_of_its_source_has_stored_the_new_pass(broker, steps, start, monkeypatch):
    def load_pass(*arguments):
        results.append(real(*arguments))
        return results[-1]

    results, real = [], PositionTracker.load_pass
    monkeypatch.setattr(PositionTracker, "load_pass", load_pass)
    rewind(broker)
    # Another client has the first turn in `orders`, and commits nothing.
    settings = {"group.id": "billing", "enable.auto.commit": False, "group.instance.id": "a", "log_level": 0}
    other = Consumer(broker.client_config() | settings)
    other.subscribe(["orders"])
    wait_until(lambda: other.poll(0.05) or other.assignment())
    start(name="b", **steps)
    wait_until(lambda: (other.poll(0.05), len(results) > 2)[1])
    assert (any(results), invoices(broker)) == (False, OTHERS)

    other.unsubscribe()
    other.close()

    broker.wait_until_consumed("billing", ["orders", FIRST], timeout_s=TIMEOUT_S)
    assert invoices(broker) == [*OTHERS, *ORDERS]


def test_redrive_reports_a_letter_that_a_later_pass_has_replaced(broker):
    processor(broker, fail_at_two, retries=0, **LETTERS).run(follow=False)
    rewind(broker)
    processor(broker, fail_at_two, retries=0, **LETTERS).run(follow=False)

    resent, expired, lines = report_redrive(broker)

    assert (resent, expired) == (1, 1)
    assert ["a later pass" in line for line in lines] == [True]


def test_corrected_letter_is_new_input_for_every_pass(broker):
    processor(broker, fail_at_two, retries=0, **LETTERS).run(follow=False)
    letter = decode_dead_letter(broker.records("failed")[0])
    corrected = redriven_record(NewRecord(b"two", None, letter.copy.headers), letter, is_corrected=True)
    broker.produce("orders", corrected.value, headers=list(corrected.headers))
    delete_group(broker)

    processor(broker, fail_at_two, retries=0, **LETTERS).run(follow=False)

    assert invoices(broker) == [*OTHERS, *OTHERS, b"two"]


@pytest.mark.parametrize(("restart", "outputs"), [(None, [b"1", b"2"]), (rewind, ORDERS), (delete_group, ORDERS)])
def test_copies_without_a_pass_run_once_unless_the_group_reads_everything_again(broker, monkeypatch, restart, outputs):
    options = {"retry_delays_s": [600], "clock": broker.clock}
    with monkeypatch.context() as earlier_release:
        earlier_release.setattr(StartResolver, "_pass_of", lambda *_: FIRST_FORMAT_PASS)
        processor(broker, lambda *_: None, **options).run(follow=False)
    broker.produce("orders", "1", headers=[redrive_header(group_id="billing", topic="orders")])
    broker.produce(FIRST, "2", headers=encode_retry_headers([], RetrySource("orders", 0, 2, 1, 0), "down"))
    if restart:
        restart(broker)

    for _ in range(2):
        processor(broker, **options).run(follow=False)
        broker.clock.advance_ms(601_000)

    assert invoices(broker) == outputs


@pytest.mark.parametrize("failures", [{7: 1}, {2: 1}], ids=["after the backup", "waiting in the backup"])
def test_backup_from_before_a_rebuild_is_refilled_unless_it_needs_an_old_copy(broker, books, rebuilt, failures):
    billing = FlakyBilling(broker, books, failures)
    billing.run()
    books.back_up()
    order(broker, *TEN[5:])
    run_all_steps(billing)
    delete_group(broker)
    run_all_steps(FlakyBilling(broker, rebuilt, {8: 1}))
    books.restore()

    if 2 in failures:
        with pytest.raises(LogChangedError, match="before a rewind or a rebuild"):
            billing.run(refill=True)
    else:
        billing.run(refill=True)
        assert books.rows() == TEN


@pytest.mark.parametrize("later_steps", [[], [60]])
def test_retry_keeps_its_steps_after_a_rollback(broker, later_steps):
    def run(after_s, steps_s, handle=fail_at_two):
        broker.clock.advance_ms(after_s * 1000)
        processor(broker, handle, retry_delays_s=steps_s, clock=broker.clock, **LETTERS).run(follow=False)
        return len(invoices(broker))

    run(0, [3_600, 600])

    assert run(120, later_steps, processors.copy) == 4
    assert run(3_600, later_steps) == 4
    assert run(601, later_steps, processors.copy) == 5
