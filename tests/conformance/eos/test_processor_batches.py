"""`Processor(handle_batch=...)`. The tests with kills and the simulation also run with a batch handler."""

import asyncio
import time
from contextlib import closing
from dataclasses import make_dataclass
from itertools import pairwise
from types import SimpleNamespace

import pytest
from confluent_kafka import Message, Producer
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from exactlog.eos import ConfigError, FatalError, RecordFailedError
from exactlog.eos.processing import serial_dispatch
from exactlog.eos.processing.calls import list_calls
from exactlog.eos.processing.input.assignment import Assignment
from exactlog.eos.processing.lists import list_limits
from exactlog.eos.runtime.status import WaitReasons
from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT
from tests.conformance.eos import processors, test_processor_database, test_processor_tracing, test_refill
from tests.conformance.eos.processors import ORDERS, copy, counts, invoices, of_kind, processor
from tests.conformance.eos.test_processor_database import BOTH
from tests.conformance.eos.test_processor_tracing import PARENT, PARENT_ID, TRACE_ID, ids_in, ids_of, parents
from tests.conformance.eos.test_refill import redrive
from tests.http.support import with_client

pytestmark = pytest.mark.xdist_group("processor-database")

broker = processors.broker
books = test_processor_database.books
restorable_books = test_refill.books
spans = test_processor_tracing.spans

COUNT = 40
LETTERS = {"dead_letter_topic": "failed", "retries": 0}


class Lists:
    """A batch handler that records its lists, and calls a function for each order before it fails for the bad ones."""

    def __init__(self, handle=copy, bad=()):
        self.calls = []
        self.bad = set(bad)
        self._handle = handle

    def __call__(self, orders, transaction):
        numbers = [int(order.value()) for order in orders]
        self.calls.append(numbers)
        for order in orders:
            self._handle(order, transaction)
        orders.clear()
        if self.bad.intersection(numbers):
            raise ValueError("no price")


def batched(broker, handler, **options):
    return processor(broker, None, handle_batch=handler, **options)


def fill(broker, numbers=range(5, COUNT), topic="orders", partition_of=lambda _: 0):
    with closing(Producer({**broker.client_config(), "batch.size": 1_000})) as producer:
        for number in numbers:
            producer.produce(topic, str(number), partition=partition_of(number))
        assert not producer.flush()


def numbers_in(broker, topic="invoices"):
    return [int(record.value) for record in broker.records(topic)]


def all_but(*bad):
    return [number for number in range(COUNT) if number not in bad]


def copy_but_inflate_seven(order, transaction):
    transaction.send("invoices", order.value(), headers={"note": "x" * (3_000 if order.value() == b"7" else 1)})


@pytest.mark.parametrize(
    "options",
    [{"handle": None}, {"handle_batch": copy}, {"handle": None, "handle_batch": copy, "concurrency": 2}],
    ids=["neither", "both", "concurrency"],
)
def test_wrong_choice_of_handlers_is_rejected(broker, options):
    with pytest.raises(ConfigError, match="handle_batch="):
        processor(broker, **options)


@pytest.mark.parametrize("size", [3, 1_000])
def test_lists_have_consecutive_records_of_one_partition(broker, size):
    broker.create_topic("spread", 3)
    fill(broker, range(COUNT), "spread", lambda number: number % 3)
    handler = Lists()

    batched(broker, handler, topics=["spread"], batch_records_max=size).run(follow=False)

    assert all(each == list(range(each[0], each[-1] + 1, 3)) for each in handler.calls)
    assert 1 < max(map(len, handler.calls)) <= size
    assert sorted(numbers_in(broker)) == sorted(number for each in handler.calls for number in each) == all_but()


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_batches_of_a_backlog_grow_to_ten_lists(broker, tmp_path, kind, monkeypatch):
    monkeypatch.setattr(serial_dispatch, "BATCH_DURATION_S_MAX", 60)
    fill(broker, range(5, 200))
    offsets = [0]

    def note(request):
        offsets.append(request.topics[0].partitions[0].committed_offset)

    handler = Lists()
    options = of_kind(kind, handler, tmp_path)
    with broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", when=note):
        batched(broker, options.pop("handle"), batch_records_max=3, **options).run(follow=False)

    assert max(map(len, handler.calls)) == 3
    assert max(end - start for start, end in pairwise(offsets)) == 30
    assert numbers_in(broker) == list(range(200))


def test_records_that_arrive_interleaved_are_grouped_by_partition():
    arrivals = [Message("orders", number % 2, number // 2) for number in range(4)]
    assignment = Assignment(SimpleNamespace(poll=lambda _: arrivals.pop(0)), WaitReasons("billing"), pytest.fail)
    for index in (1, 0):
        assignment.begin(("orders", index), 0)
    list(assignment.poll(0, 4))

    ready = [(each.record.partition(), each.record.offset()) for each in assignment.ready_by_partition()]

    assert ready == [(0, 0), (0, 1), (1, 0), (1, 1)]


@pytest.mark.parametrize("kind", ["plain", "async", "sqlite", "aiosqlite"])
def test_only_a_record_that_fails_alone_uses_retries_and_becomes_a_letter(broker, tmp_path, kind, caplog):
    fill(broker)
    handler = Lists(bad={0, 17, 18, 39})
    options = of_kind(kind, handler, tmp_path)
    worker = batched(broker, options.pop("handle"), dead_letter_topic="failed", retries=1, **options)

    worker.run(follow=False)

    assert numbers_in(broker) == all_but(*handler.bad)
    assert numbers_in(broker, "failed") == sorted(handler.bad)
    assert [handler.calls.count([each]) for each in handler.bad] == [2] * 4
    assert counts(worker, "records_total") == {"handled": COUNT - 4, "dead_letter": 4}
    assert sum(counts(worker, "handler_seconds_count").values()) == len(handler.calls)
    assert caplog.text.count("its list is halved") == 1


def test_bad_record_costs_few_calls_and_the_lists_grow_again(broker):
    fill(broker, range(5, 1_000))
    handler = Lists(bad={300})

    batched(broker, handler, **LETTERS).run(follow=False)

    assert len(handler.calls) < 30
    assert max(len(each) for each in handler.calls if each[0] > 300) >= 128


def test_without_a_letter_topic_the_error_names_the_bad_record_and_the_earlier_ones_commit(broker):
    with pytest.raises(RecordFailedError) as raised:
        batched(broker, Lists(bad={3}), retries=0).run(follow=False)

    assert (raised.value.offset, invoices(broker)) == (3, ORDERS[:3])


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_outage_repeats_the_list_and_blames_no_record(broker, tmp_path, kind):
    def handle(order, transaction):
        copy(order, transaction)
        if len(handler.calls) < 3:
            raise ConnectionError

    handler = Lists(handle)
    options = of_kind(kind, handler, tmp_path)

    batched(broker, options.pop("handle"), wait_on=ConnectionError, **LETTERS, **options).run(follow=False)

    assert handler.calls == [[0, 1, 2, 3, 4]] * 3
    assert (invoices(broker), broker.records("failed")) == (ORDERS, [])


def test_aborts_never_divide_a_call(broker):
    offsets = []

    def is_rejected(request):
        offsets.append(request.topics[0].partitions[0].committed_offset)
        return len(offsets) <= 3

    handler = Lists()
    with broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", when=is_rejected):
        batched(broker, handler).run(follow=False)

    assert (handler.calls, set(offsets), invoices(broker)) == ([[0, 1, 2, 3, 4]], {5}, ORDERS)


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_rejected_output_costs_one_letter_and_keeps_the_order(broker, tmp_path, kind):
    fill(broker)
    options = of_kind(kind, Lists(copy_but_inflate_seven, bad={20}), tmp_path)
    worker = batched(broker, options.pop("handle"), **LETTERS, **options)

    worker.run(follow=False)

    assert (numbers_in(broker), numbers_in(broker, "failed")) == (all_but(7, 20), [7, 20])
    assert counts(worker, "records_total") == {"handled": COUNT - 2, "dead_letter": 2}


def test_list_whose_transaction_runs_out_of_time_is_halved(broker):
    handler = Lists()
    with processors.hold(broker, "Produce", when=lambda _: len(handler.calls) == 1):
        batched(broker, handler, config={"transaction.timeout.ms": 1_000}).run(follow=False)

    assert handler.calls[:2] == [[0, 1, 2, 3, 4], [0, 1]]
    assert invoices(broker) == ORDERS


def test_list_with_too_much_output_is_halved_but_a_single_record_is_not(broker, monkeypatch):
    for module in (list_calls, list_limits):
        monkeypatch.setattr(module, "BATCH_BYTES_MAX", 1)
    fill(broker, range(5, 12))
    worker = batched(broker, Lists(), **LETTERS)

    worker.run(follow=False)

    assert numbers_in(broker) == list(range(12))
    assert counts(worker, "handler_seconds_count")["returned"] == 12


@pytest.mark.slow
def test_list_that_always_exceeds_the_poll_interval_is_reported_with_the_option_that_shortens_it():
    with Broker(config={"group.min.session.timeout.ms": 1_000}) as broker:
        broker.produce("orders", "0")

        with pytest.raises(ConfigError) as raised:
            batched(broker, lambda *_: time.sleep(3), config={"max.poll.interval.ms": 1_500}).run()

    assert "batch_records_max" in raised.value.hint


@pytest.mark.parametrize(
    ("books", "driver"),
    [
        *(("sqlite", each) for each in ("url", "engine", "aiosqlite")),
        *(pytest.param("postgresql", each, marks=pytest.mark.peer) for each in ("url", "engine", "asyncpg", "psycopg")),
    ],
    indirect=["books"],
)
def test_failed_list_leaves_no_rows_and_repeats_no_successful_list(broker, books, driver):
    database = {"url": books.url, "engine": books.engine}.get(driver)
    database = database or create_async_engine(books.url.replace(":", f"+{driver}:", 1))
    fill(broker)
    books.execute("CREATE UNIQUE INDEX once ON billed (id)")
    books.execute("INSERT INTO billed VALUES (30)")
    completed = []

    async def handle(orders, transaction):
        for order in orders:
            if asyncio.iscoroutine(result := books.bill(order, transaction)):
                await result
        assert not {1, 12} & {order.offset() for order in orders}
        completed.extend(order.offset() for order in orders)

    batched(broker, handle, database=database, **LETTERS).run(follow=False)

    assert books.rows() == all_but(1, 12)
    assert numbers_in(broker) == completed == all_but(1, 12, 30)
    assert numbers_in(broker, "failed") == [1, 12, 30]


@pytest.mark.parametrize("books", BOTH, indirect=True)
def test_failed_session_blames_only_its_record(broker, books):
    class Base(DeclarativeBase):
        pass

    class Billed(Base):
        __tablename__ = "billed"
        id: Mapped[int] = mapped_column(primary_key=True)

    def handle(orders, transaction):
        with Session(transaction.db) as session, session.begin():
            session.add_all(Billed(id=int(order.value())) for order in orders)
        for order in orders:
            copy(order, transaction)

    fill(broker)
    books.execute("CREATE UNIQUE INDEX once ON billed (id)")
    books.execute("INSERT INTO billed VALUES (13), (27)")

    batched(broker, handle, database=books.engine, **LETTERS).run(follow=False)

    assert books.rows() == all_but()
    assert (numbers_in(broker), numbers_in(broker, "failed")) == (all_but(13, 27), [13, 27])


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
@pytest.mark.parametrize("constraint", ["", "DEFERRABLE INITIALLY DEFERRED"])
def test_copy_that_breaks_a_constraint_blames_only_its_record(broker, books, constraint):
    def handle(orders, transaction):
        with transaction.db.cursor().copy("COPY billed FROM STDIN") as rows:
            for order in orders:
                rows.write_row([int(order.value())])
                copy(order, transaction)
                assert order.offset() != 33

    fill(broker)
    books.execute(f"ALTER TABLE billed ADD UNIQUE (id) {constraint}")
    books.execute("INSERT INTO billed VALUES (13)")

    batched(broker, handle, database=books.url, **LETTERS).run(follow=False)

    assert books.rows() == all_but(33)
    assert (numbers_in(broker), numbers_in(broker, "failed")) == (all_but(13, 33), [13, 33])


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
@pytest.mark.parametrize("driver", ["url", "engine", "asyncpg"])
@pytest.mark.parametrize(
    "table",
    ["IF NOT EXISTS staged (id int) ON COMMIT DELETE ROWS", "staged (id int) ON COMMIT DROP"],
    ids=["emptied", "dropped"],
)
def test_temporary_table_has_only_the_rows_of_its_call(broker, books, driver, table):
    async def handle(orders, transaction):
        execute = getattr(transaction.db, "exec_driver_sql", transaction.db.execute)
        for statement in (
            f"CREATE TEMP TABLE {table}",
            f"INSERT INTO staged SELECT unnest(ARRAY{[int(order.value()) for order in orders]})",
            "INSERT INTO billed SELECT id FROM staged",
        ):
            if asyncio.iscoroutine(result := execute(statement)):
                await result
        Lists(bad={20})(orders, transaction)

    database = {"url": books.url, "engine": books.engine}.get(driver)
    database = database or create_async_engine(books.url.replace(":", f"+{driver}:", 1))
    broker.create_topic("spread", 3)
    fill(broker, range(COUNT), "spread", lambda number: number % 3)

    batched(broker, handle, topics=["spread"], database=database, **LETTERS).run(follow=False)

    assert books.rows() == sorted(numbers_in(broker)) == all_but(20)
    assert numbers_in(broker, "failed") == [20]


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
def test_calls_without_a_temporary_table_share_a_transaction(broker, books, monkeypatch):
    def handle(order, transaction):
        transaction.db.execute("INSERT INTO billed VALUES (txid_current())")

    monkeypatch.setattr(serial_dispatch, "BATCH_DURATION_S_MAX", 60)

    batched(broker, Lists(handle, bad={4}), database=books.url, **LETTERS).run(follow=False)

    assert books.rows() == books.rows()[:1] * 4


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
def test_lost_database_connection_repeats_the_whole_list(broker, books):
    def handle(order, transaction):
        if len(handler.calls) == 1:
            transaction.db.execute("SELECT pg_terminate_backend(pg_backend_pid())")
        books.bill(order, transaction)

    handler = Lists(handle)

    batched(broker, handler, database=books.url, **LETTERS).run(follow=False)

    assert handler.calls == [books.rows()] * 2 == [[0, 1, 2, 3, 4]] * 2


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
def test_conflict_halves_the_list_and_blames_no_record(broker, books):
    def handle(order, transaction):
        if len(handler.calls[-1]) > 2:
            transaction.db.execute("DO 'BEGIN RAISE serialization_failure; END'")
        books.bill(order, transaction)

    handler = Lists(handle)

    batched(broker, handler, database=books.url, **LETTERS).run(follow=False)

    assert (books.rows(), invoices(broker)) == ([0, 1, 2, 3, 4], ORDERS)


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
@pytest.mark.parametrize("statement", [".copy(", "unnest("])
def test_guides_postgresql_handler_bills_each_good_order(broker, books, statement):
    [block] = [each for each in blocks((PROJECT / "docs/batches.md").read_text()) if statement in each.text]
    names = {"Order": make_dataclass("Order", [("customer", str), ("euros", int)])}
    exec(block.text, names)
    books.execute("CREATE TABLE invoices (customer text, cents int)")
    for euros in (3, "four", 5):
        broker.produce("orders", {"customer": "ann", "euros": euros})

    batched(broker, names["bill"], database=books.url, **LETTERS).run(follow=False)

    assert books.execute("SELECT cents FROM invoices ORDER BY 1") == [300, 500]
    assert invoices(broker) == [b'{"cents":300}', b'{"cents":500}']


def test_stored_output_of_a_list_is_sent_without_the_handler(broker, books):
    handler = Lists(books.bill)
    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(FatalError):
        batched(broker, handler, database=books.url).run(follow=False)

    batched(broker, handler, database=books.url).run(follow=False)

    assert (handler.calls, invoices(broker)) == ([books.rows()], ORDERS)


def test_accepted_loss_drops_only_the_rejected_record_of_a_lists_stored_output(broker, books):
    def handle(order, transaction):
        transaction.send("invoices", order.value(), partition=0, key=None if order.offset() == 3 else "k")

    worker = batched(broker, Lists(handle), database=books.url)
    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(FatalError):
        worker.run(follow=False)
    processors.configure(broker, "invoices", {"cleanup.policy": "compact"})
    with pytest.raises(RecordFailedError) as raised:
        worker.run(follow=False)
    assert "any record of the list" in raised.value.hint

    worker.run(follow=False, accept_loss=True)

    assert numbers_in(broker) == [0, 1, 2, 4]


def test_redriven_record_is_handled_by_its_group_and_ends_the_list_of_another(broker):
    handler, other = Lists(bad={2}), Lists(lambda *_: None)
    batched(broker, handler, **LETTERS).run(follow=False)
    with_client(broker.bootstrap_servers, redrive)
    fill(broker, [5, 6])
    handler.bad.clear()

    batched(broker, handler, **LETTERS).run(follow=False)
    batched(broker, other, group="other").run(follow=False)

    assert numbers_in(broker) == [0, 1, 3, 4, 2, 5, 6]
    assert other.calls == [[0, 1, 2, 3, 4], [5, 6]]


def test_refill_gets_lists_skips_letters_and_names_only_the_failing_record(broker, restorable_books):
    books = restorable_books
    handler = Lists(books.bill, bad={20})
    worker = batched(broker, handler, database=books.url, **LETTERS)
    worker.run(follow=False)
    books.back_up()
    fill(broker)
    worker.run(follow=False)
    books.restore()
    handler.bad, handler.calls = {30}, []

    with pytest.raises(RecordFailedError) as raised:
        batched(broker, handler, database=books.url, **LETTERS).run(follow=False, refill=True)
    assert (raised.value.offset, handler.calls[0]) == (30, list(range(5, 20)))
    handler.bad.clear()
    worker.run(follow=False, refill=True)

    assert books.rows() == numbers_in(broker) == all_but(20)
    assert counts(worker, "records_total")["refilled"] == 10


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_delayed_records_come_as_a_list_once_they_are_due(broker, tmp_path, kind):
    handler = Lists()
    options = of_kind(kind, handler, tmp_path)
    worker = batched(broker, options.pop("handle"), delays_s={"orders": 1_800}, clock=broker.clock, **options)
    worker.run(follow=False)
    assert handler.calls == []
    broker.clock.advance_ms(1_801_000)
    broker.produce("orders", "5")

    worker.run(follow=False)

    assert (handler.calls, invoices(broker)) == ([[0, 1, 2, 3, 4]], ORDERS)


@pytest.mark.parametrize("kind", ["plain", "sqlite"])
def test_delayed_retries_come_alone_with_their_original_positions(broker, tmp_path, kind):
    offsets = []

    def handle(order, transaction):
        offsets.append((order.topic(), order.offset()))
        copy(order, transaction)

    handler = Lists(handle, bad={1, 2, 4})
    options = of_kind(kind, handler, tmp_path) | {"retry_delays_s": [600], "clock": broker.clock}
    worker = batched(broker, options.pop("handle"), dead_letter_topic="failed", **options)
    worker.run(follow=False)
    handler.bad, handler.calls = {4}, []
    offsets.clear()
    broker.clock.advance_ms(601_000)

    worker.run(follow=False)

    assert (handler.calls, offsets) == ([[1], [2], [4]], [("orders", 1), ("orders", 2), ("orders", 4)])
    assert (numbers_in(broker), numbers_in(broker, "failed")) == ([0, 3, 1, 2], [4])
    assert counts(worker, "records_total") == {"handled": 4, "postponed": 3, "dead_letter": 1}


def test_list_has_one_span_with_links_and_its_output_gets_no_baggage(broker, spans):
    broker.produce("orders", "5", headers={"traceparent": PARENT, "baggage": "tenant=ann"})

    batched(broker, Lists(), tracing=True).run(follow=False)

    [span] = spans()
    assert (span.parent, span.attributes["messaging.batch.message_count"]) == (None, 6)
    assert [(link.context.trace_id, link.context.span_id) for link in span.links] == [(TRACE_ID, PARENT_ID)]
    assert [ids_in(header) for [header] in parents(broker)] == [ids_of(span)] * 6
    assert {name for record in broker.records("invoices") for name, _ in record.headers} == {"traceparent"}
