"""`run(refill=True)`. `test_refill_kills.py` has several workers on PostgreSQL."""

import asyncio
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, Producer
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.client import TopicPartition
from exactlog.client.redrive import Redrive
from exactlog.client.redrive_plan import plan_redrive
from exactlog.core.group.share.dead_letter_format import processor_letter_headers
from exactlog.core.record.batch_builder import NewRecord
from exactlog.eos import ConfigError, DataLossError, LogChangedError, Processor, RecordFailedError, transaction_sync
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import group_offsets, invoices, processor, trim
from tests.conformance.eos.test_processor_database import Books
from tests.contract.positions.logs import ChangingLog
from tests.http.support import with_client
from tests.support.job_queues import current_sources
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.xdist_group("kafka")

broker = processors.broker
start = processors.start

TEN = list(range(10))
LETTERS = {"dead_letter_topic": "failed"}


class RestorableBooks(Books):
    failing = ()

    def bill(self, order, transaction):
        assert int(order.value()) not in self.failing
        return super().bill(order, transaction)

    def back_up(self):
        with closing(sqlite3.connect(self.path)) as live, closing(sqlite3.connect(f"{self.path}.backup")) as backup:
            live.backup(backup)

    def restore(self):
        with closing(sqlite3.connect(f"{self.path}.backup")) as backup, closing(sqlite3.connect(self.path)) as live:
            backup.backup(live)
        self.failing = ()
        self.calls.clear()

    def lose_five_orders(self, broker, **options):
        self.run(broker, **options)
        self.back_up()
        order(broker, *TEN[5:])
        self.run(broker, **options)
        self.restore()


@pytest.fixture
def books(tmp_path):
    return RestorableBooks(f"sqlite:///{tmp_path}/books.db")


def order(broker, *numbers, topic="orders", partition=0):
    for number in numbers:
        broker.produce(topic, number, key="k", partition=partition)


def sent(broker):
    return sorted(map(int, invoices(broker)))


async def redrive(client, group="billing", topic="failed"):
    await Redrive(client, await plan_redrive(client, group, topic), pytest.fail).apply()


def add_letter(broker, offset, value, *, group="billing", age_s=0, is_committed=True):
    sources = current_sources(broker, 0, offset)
    headers = processor_letter_headers(
        [], group_id=group, topic="orders", partition=0, offset=offset, message="", sources=sources
    )
    producer = Producer({**broker.client_config(), "transactional.id": "letters", "log_level": 0})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce("failed", value, "k", headers=headers, timestamp=int(time.time() - age_s) * 1000)
    producer.flush()
    producer.commit_transaction() if is_committed else producer.abort_transaction()


def delete_first_letter(broker):
    with_client(broker.bootstrap_servers, lambda client: client.delete_records({TopicPartition("failed", 0): 1}))


@pytest.mark.parametrize("size", [2, pytest.param(1_000, marks=pytest.mark.slow)])
def test_refill_writes_each_missing_row_once_and_sends_only_new_output(broker, books, size):
    books.failing = {6, 9}
    books.lose_five_orders(broker, **LETTERS)
    with_client(broker.bootstrap_servers, redrive)
    with pytest.raises(LogChangedError) as caught:
        books.run(broker)
    assert "run(refill=True)" in caught.value.hint
    assert "run(accept_loss=True)" in caught.value.hint

    books.run(broker, refill=True, batch_records_max=size, **LETTERS)

    assert books.calls == [5, 7, 8, 6, 9]
    assert books.rows() == sent(broker) == TEN


@pytest.mark.slow
def test_refill_works_with_an_async_engine_and_may_be_repeated(broker, books):
    async def handle(record, transaction):
        await books.bill(record, transaction)

    books.lose_five_orders(broker)
    billing = processor(broker, handle, database=create_async_engine(books.url.replace(":", "+aiosqlite:", 1)))
    for _ in range(2):
        asyncio.run(billing.run_async(follow=False, refill=True))

    assert books.rows() == sent(broker) == TEN


def test_refill_does_not_create_a_deleted_output_topic(books):
    with Broker() as broker:
        order(broker, *TEN[:5])
        books.lose_five_orders(broker)
        with_client(broker.bootstrap_servers, lambda client: client.delete_topic("invoices"))

        books.run(broker, refill=True)

        assert books.rows() == TEN
        assert "invoices" not in repr(with_client(broker.bootstrap_servers, lambda client: client.list_topics()))


def test_failing_record_stops_a_refill_which_leaves_the_group_and_can_continue(broker, books):
    books.lose_five_orders(broker)
    books.failing = {7}

    with pytest.raises(RecordFailedError):
        books.run(broker, refill=True, retries=1, **LETTERS)
    assert (books.rows(), group_offsets(broker)) == (TEN[:7], {0: 10})
    with pytest.raises(LogChangedError):
        books.run(broker)
    books.run(broker, refill=True, accept_loss=True, **LETTERS)

    assert books.rows() == [*TEN[:7], 8, 9]
    assert (sent(broker), broker.records("failed")) == (TEN, [])


@pytest.mark.slow
@pytest.mark.quick
def test_restored_output_is_not_sent_again(broker, books):
    def handle(record, transaction):
        if record.offset() == 3:
            books.back_up()  # the previous batch's output is still stored
        books.bill(record, transaction)

    books.run(broker, handle, batch_records_max=2)
    books.restore()
    books.run(broker, refill=True)

    assert books.calls == [3, 4]
    assert books.rows() == sent(broker) == TEN[:5]


@pytest.mark.slow
@pytest.mark.quick
def test_only_a_committed_letter_of_this_group_for_this_record_skips_it(broker, books):
    books.lose_five_orders(broker)
    add_letter(broker, 5, "5", group="shipping")
    add_letter(broker, 6, "6", is_committed=False)
    add_letter(broker, 7, "from an earlier topic")
    add_letter(broker, 8, "8")

    books.run(broker, refill=True, **LETTERS)

    assert books.calls == [5, 6, 7, 9]


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.parametrize("first", [7, 10])
def test_deleted_input_stops_a_refill_until_it_is_accepted(broker, books, first):
    books.lose_five_orders(broker)
    trim(broker, first)

    with pytest.raises(DataLossError):
        books.run(broker, refill=True)
    books.run(broker, refill=True, accept_loss=True)

    assert (books.rows(), sent(broker)) == (TEN[:5] + TEN[first:], TEN)


@pytest.mark.slow
@pytest.mark.quick
def test_deleted_letter_stops_a_refill_until_it_is_accepted(broker, books):
    books.failing = {6, 8}
    books.lose_five_orders(broker, **LETTERS)
    delete_first_letter(broker)

    with pytest.raises(DataLossError):
        books.run(broker, refill=True, **LETTERS)
    assert books.calls == []
    books.run(broker, refill=True, accept_loss=True, **LETTERS)

    assert books.calls == [5, 6, 7, 9]


@pytest.mark.slow
@pytest.mark.parametrize("remaining", [{}, {"group": "shipping", "age_s": 3_600}], ids=["offset", "time"])
def test_deleted_letter_from_before_the_backup_does_not_stop_a_refill(broker, books, remaining):
    add_letter(broker, 0, "0")
    add_letter(broker, 1, "1", **remaining)
    books.lose_five_orders(broker)
    delete_first_letter(broker)

    books.run(broker, refill=True, **LETTERS)

    assert books.rows() == TEN


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.parametrize(
    ("change", "error", "calls"), [("recreate", LogChangedError, []), ("compact", DataLossError, [2])]
)
def test_changed_topic_stops_a_refill_until_it_is_accepted(books, tmp_path, change, error, calls):
    with closing(ChangingLog(tmp_path)) as log:
        log.create(["orders", "invoices"])
        order(log.broker, 0)
        books.run(log.broker)
        books.back_up()
        if change == "recreate":
            log.recreate(["orders"])
        order(log.broker, 1, 2)
        books.run(log.broker, accept_loss=True)
        if change == "compact":
            log.compact(["orders"], removes_tombstones=False)
        books.restore()

        with pytest.raises(error):
            books.run(log.broker, refill=True)
        books.run(log.broker, refill=True, accept_loss=True)

        assert (books.calls, sent(log.broker)) == (calls, [0, 1, 2])


@pytest.mark.slow
def test_compacted_topic_is_refilled_only_if_its_broker_reports_it_intact(broker_name, bootstrap, judge, books):
    topic = judge.create_topic(f"prices-{uuid4().hex}", **{"cleanup.policy": "compact"})
    options = {"group": topic, "topics": [topic], "database": books.url}
    reader = Processor({"bootstrap.servers": bootstrap}, handle=lambda *_: books.calls.append(1), **options)
    reader.run(follow=False)
    books.back_up()
    with_client(bootstrap, lambda client: client.produce(topic, [NewRecord(b"1", b"tea")]))
    reader.run(follow=False)
    books.restore()

    with suppress(DataLossError):
        reader.run(follow=False, refill=True)

    assert books.calls == ([1] if broker_name == "exactlog" else [])


@pytest.mark.slow
def test_worker_leaves_an_empty_database_untouched_for_its_restore(broker, books):
    books.run(broker)
    books.execute("DROP TABLE exactlog_projections")

    with pytest.raises(LogChangedError) as caught:
        books.run(broker)

    assert "Restore a backup" in caught.value.hint
    assert books.execute("SELECT name FROM sqlite_master") == ["billed"]


def test_refill_needs_a_database_with_a_position(broker, books):
    with pytest.raises(ConfigError):
        processor(broker).run(refill=True)
    with pytest.raises(LogChangedError):
        books.run(broker, refill=True, accept_loss=True)


@pytest.mark.slow
@pytest.mark.quick
def test_record_waits_for_the_rows_of_another_partition_and_new_records_wait_for_all(broker, books):
    def handle(record, transaction):
        number = int(record.value())
        assert transaction.db.execute("SELECT max(id) FROM billed").fetchone() == (number - 1,)
        books.bill(record, transaction)

    broker.create_topic("payments")
    run = partial(books.run, broker, topics=["orders", "payments"])
    books.run(broker)
    books.back_up()  # without a position in the payments
    order(broker, 5, 7)
    order(broker, 6, 8, topic="payments")
    run()
    books.restore()
    order(broker, 9)

    run(handle, refill=True)

    assert books.rows() == sent(broker) == TEN


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.parametrize("is_running", [False, True], ids=["start", "failover"])
def test_worker_stops_if_only_the_partition_of_another_went_back(broker, books, start, is_running):
    def go_back():
        books.execute(f"UPDATE exactlog_projections SET value = '{old}' WHERE key = 'payments/0'")

    broker.create_topic("payments", partitions=2)
    options = {"topics": ["payments"], "database": books.url}
    books.run(broker, **options)
    [old] = books.execute("SELECT value FROM exactlog_projections WHERE key = 'payments/0'")
    order(broker, 0, topic="payments")
    books.run(broker, **options)
    if not is_running:
        go_back()
    settings = {"group.id": "billing", "group.instance.id": "a", "heartbeat.interval.ms": 100}
    with closing(Consumer({**broker.client_config(), **settings})) as other:
        other.subscribe(["payments"])  # it keeps partition 0, because its name is the first
        wait_until(lambda: other.poll(0) or other.assignment())
        running = start(books.bill, name="b", **options)
        wait_until(lambda: other.poll(0) or len(other.assignment()) == 1 or running.done())
        if is_running:
            order(broker, 1, topic="payments", partition=1)
            wait_until(lambda: sent(broker) == [0, 1])
            go_back()
            with closing(sqlite3.connect(books.path)) as outage:
                outage.execute("BEGIN IMMEDIATE")
                order(broker, 2, topic="payments", partition=1)
                wait_until(lambda: running.status().waiting_for)

        with pytest.raises(LogChangedError, match="payments-0"):
            running.result(TIMEOUT_S)

    assert 2 not in books.calls


@pytest.mark.slow
@pytest.mark.quick
def test_running_worker_refills_a_database_that_goes_back(broker, books):
    books.run(broker)
    books.back_up()
    billing = processor(broker, books.bill, database=books.url)
    with ThreadPoolExecutor() as threads:
        threads.submit(billing.run, refill=True)
        try:
            order(broker, 5, 6, 7)
            broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
            books.restore()
            order(broker, 8, 9)
            broker.wait_until_consumed("billing", "orders", timeout_s=TIMEOUT_S)
        finally:
            billing.stop()

    assert books.rows() == sent(broker) == TEN


def test_status_names_a_record_that_waits_in_a_refill_and_accept_loss_does_not_skip_it(broker, books):
    def reason():
        return billing.status().waiting_for or ""

    books.lose_five_orders(broker)
    books.failing = {7}
    billing = processor(broker, books.bill, database=books.url, retries=0, wait_on=AssertionError)
    with ThreadPoolExecutor() as threads:
        running = threads.submit(billing.run, follow=False, refill=True, accept_loss=True)
        try:
            wait_until(lambda: "offset 7 of orders-0: AssertionError" in reason() or running.done())
            assert "the refill of" in reason()
        finally:
            books.failing = ()
        running.result(TIMEOUT_S)

    assert books.rows() == TEN


def test_record_that_fails_during_a_stop_is_left_for_the_next_refill(broker, books):
    def shut_down(_record, _transaction):
        billing.stop()
        raise RuntimeError("the application has closed its clients")

    books.lose_five_orders(broker)
    billing = processor(broker, shut_down, database=books.url, retries=0)
    billing.run(refill=True, accept_loss=True)

    books.run(broker, refill=True)

    assert books.rows() == TEN


def test_refill_waits_for_a_letter_behind_an_open_transaction(broker, books):
    books.lose_five_orders(broker)
    other = Producer({**broker.client_config(), "transactional.id": "other", "log_level": 0})
    other.list_topics("failed")
    with ThreadPoolExecutor() as threads, transaction_sync(other) as open_transaction:
        open_transaction.send("failed", "not a letter")
        other.flush()
        add_letter(broker, 6, "6")
        fetches = broker.faults.delay("Fetch", 0, topic="failed")
        running = threads.submit(books.run, broker, refill=True, **LETTERS)
        wait_until(lambda: fetches.hits >= 5 or running.done())
    running.result()

    assert books.calls == [5, 7, 8, 9]


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.parametrize(("change", "error"), [("recreate", LogChangedError), ("compact", DataLossError)])
def test_topic_that_changes_during_a_refill_stops_it_before_the_next_batch(books, tmp_path, change, error):
    def handle(record, transaction):
        books.bill(record, transaction)
        if books.calls == [5] and change == "recreate":
            log.recreate(["orders"])
        elif books.calls == [5]:
            log.compact(["orders"], removes_tombstones=False)

    with closing(ChangingLog(tmp_path)) as log:
        log.create(["orders", "invoices"])
        books.lose_five_orders(log.broker)

        with pytest.raises(error):
            books.run(log.broker, handle, refill=True, batch_records_max=1)

    assert books.rows() == [5]
