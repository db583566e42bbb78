"""`Processor(database=...)`. `test_processor_database_kills.py` has several workers and real crashes."""

import asyncio
import random
import shutil
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import sqlalchemy as sql
from confluent_kafka import Producer
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from exactlog.core.group.pass_format import GroupOffset, decode_metadata, encode_metadata
from exactlog.core.log.positions import ReadPosition
from exactlog.eos import FatalError, RecordFailedError
from exactlog.eos.processing.processor_format import Progress, decode_progress, encode_progress
from exactlog.errors import ConfigError, DecodeError, LogChangedError
from exactlog.sql import guard
from exactlog.sql.errors import StoreRejectedError
from exactlog.testing import Broker
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, configure, copy, final_invoices, invoices, processor
from tests.contract.positions.logs import ChangingLog
from tests.support.waiting import TIMEOUT_S, wait_until

pytestmark = pytest.mark.xdist_group("processor-database")

broker = processors.broker
start = processors.start

ALL = [0, 1, 2, 3, 4]
BOTH = ["sqlite", pytest.param("postgresql", marks=pytest.mark.peer)]


class Books:
    """A database with one row for each billed order."""

    def __init__(self, url):
        self.url = url
        self.engine = sql.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sql.NullPool)
        self.path = self.engine.url.database
        self.calls = []
        self.execute("CREATE TABLE billed (id INTEGER)")

    def execute(self, statement):
        with self.engine.begin() as connection:
            result = connection.exec_driver_sql(statement)
            return list(result.scalars()) if result.returns_rows else None

    def rows(self):
        return self.execute("SELECT id FROM billed ORDER BY id")

    def bill(self, order, transaction):
        self.calls.append(int(order.value()))
        copy(order, transaction)
        execute = getattr(transaction.db, "exec_driver_sql", transaction.db.execute)
        return execute(f"INSERT INTO billed VALUES ({self.calls[-1]})")

    def run(self, broker, handle=None, *, accept_loss=False, refill=False, **options):
        billing = processor(broker, handle or self.bill, **{"database": self.url, "retries": 0, **options})
        billing.run(follow=False, accept_loss=accept_loss, refill=refill)


@pytest.fixture
def books(request, tmp_path):
    if getattr(request, "param", "sqlite") == "sqlite":
        return Books(f"sqlite:///{tmp_path}/books.db")
    return Books(request.getfixturevalue("postgresql").create_database())


def assert_only_order_two_failed(broker, books):
    assert books.rows() == [0, 1, 3, 4]
    assert invoices(broker) == [b"0", b"1", b"3", b"4"]
    assert [letter.value for letter in broker.records("failed")] == [b"2"]


@pytest.mark.parametrize(
    ("books", "driver"),
    [
        *(("sqlite", each) for each in ("url", "engine", "aiosqlite")),
        *(pytest.param("postgresql", each, marks=pytest.mark.peer) for each in ("url", "engine", "asyncpg", "psycopg")),
    ],
    indirect=["books"],
)
@pytest.mark.parametrize("is_guest", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_failed_record_leaves_no_rows_and_repeats_no_neighbour(broker, books, driver, is_guest):
    database = {"url": books.url, "engine": books.engine}.get(driver)
    database = database or create_async_engine(books.url.replace(":", f"+{driver}:", 1))

    async def handle(order, transaction):
        if asyncio.iscoroutine(result := books.bill(order, transaction)):
            await result
        assert order.offset() != 2

    billing = processor(broker, handle, database=database, dead_letter_topic="failed", retries=1)
    asyncio.run(billing.run_async(follow=False)) if is_guest else billing.run(follow=False)

    assert_only_order_two_failed(broker, books)
    assert books.calls == [0, 1, 2, 2, 3, 4]


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
@pytest.mark.parametrize("turns", range(5))
def test_asyncpg_connection_that_is_lost_while_it_opens_is_an_outage(broker, books, turns):
    """asyncpg reads the server's last error in one turn of the event loop, and the end of the stream in a later one."""
    engine = create_async_engine(books.url.replace(":", "+asyncpg:", 1))

    async def lose(driver):
        books.execute(f"SELECT pg_terminate_backend({driver.get_server_pid()}, 60000)")
        for _ in range(turns):
            await asyncio.sleep(0)

    async def handle(order, transaction):
        await books.bill(order, transaction)

    sql.event.listen(engine.sync_engine, "connect", lambda connection, _: connection.run_async(lose), once=True)

    books.run(broker, handle, database=engine)

    assert (books.rows(), invoices(broker)) == (ALL, ORDERS)


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
def test_wrong_statement_of_an_asyncpg_connect_listener_stops_the_run(broker, books):
    engine = create_async_engine(books.url.replace(":", "+asyncpg:", 1))
    sql.event.listen(engine.sync_engine, "connect", lambda connection, _: connection.cursor().execute("SELECT $1"))

    async def handle(order, transaction):
        await books.bill(order, transaction)

    with pytest.raises(StoreRejectedError, match="argument"):
        books.run(broker, handle, database=engine)


@pytest.mark.parametrize("size", [2, 1_000])
def test_stored_output_is_sent_without_the_handler_or_its_input(broker, books, size):
    def handle(order, transaction):
        books.bill(order, transaction)
        transaction.send("failed", key="é", headers={"a": b"\xff", "b": None}, timestamp_ms=1_000)

    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(FatalError):
        books.run(broker, handle)
    assert books.rows()
    assert invoices(broker) == []
    processors.trim(broker, len(books.rows()))

    books.run(broker, handle, batch_records_max=size)

    assert books.rows() == books.calls == ALL
    assert invoices(broker) == ORDERS
    fields = [(each.key, each.headers, each.timestamp_ms) for each in broker.records("failed")]
    assert fields == [("é".encode(), (("a", b"\xff"), ("b", None)), 1_000)] * 5
    [row] = books.execute("SELECT value FROM exactlog_projections")
    assert decode_progress(row).unsent == []


def test_stored_output_stays_stored_while_only_a_part_of_it_is_committed(broker, books):
    def stop_at_five(order, transaction):
        books.bill(order, transaction)
        if order.offset() == 5:
            billing.stop()

    def is_rejected(request):
        """Let the first two orders commit, but only once the output of all five is stored."""
        return books.rows() != ALL or request.topics[0].partitions[0].committed_offset > 2

    billing = processor(broker, stop_at_five, database=books.url)
    with (
        ThreadPoolExecutor() as threads,
        broker.faults.fail("TxnOffsetCommit", "ILLEGAL_GENERATION", when=is_rejected),
    ):
        running = threads.submit(billing.run)
        try:
            wait_until(lambda: invoices(broker))  # each abort halves the transaction, until its first part commits
        finally:
            broker.produce("orders", "5")
        running.result(TIMEOUT_S)

    books.run(broker)

    assert invoices(broker) == [*ORDERS, b"5"]


def test_dead_letter_is_stored_like_other_output(broker, books):
    def handle(order, transaction):
        books.bill(order, transaction)
        assert order.offset() != 2

    with broker.faults.fail("Produce", "TOPIC_AUTHORIZATION_FAILED", topic="failed"), pytest.raises(FatalError):
        books.run(broker, handle, dead_letter_topic="failed")

    books.run(broker)

    assert_only_order_two_failed(broker, books)


def test_record_whose_letter_is_too_large_is_left_for_a_fixed_handler(broker, books):
    configure(broker, "failed", {"max.message.bytes": "100"})
    with pytest.raises(RecordFailedError):
        books.run(broker, processors.fail_at_two, dead_letter_topic="failed")

    books.run(broker)

    assert invoices(broker) == ORDERS


def test_batch_with_a_late_send_commits_no_rows(broker, books):
    def handle(order, transaction):
        books.bill(order, transaction)
        transactions.append(transaction)
        with suppress(ConfigError):
            transactions[0].send("invoices", "late, from the second order on")

    transactions = []
    with pytest.raises(ConfigError):
        books.run(broker, handle)

    assert 1 not in books.rows()


@pytest.mark.parametrize("how", ["fail", "fail_after"])
def test_commit_with_an_unknown_outcome_doubles_nothing(broker, books, how):
    getattr(broker.faults, how)("EndTxn", "PRODUCER_FENCED", times=1)

    books.run(broker, batch_records_max=2)

    assert books.rows() == books.calls == ALL
    assert invoices(broker) == ORDERS


def test_expelled_worker_does_not_handle_its_polled_records(broker, books, start):
    with broker.faults.fail("Heartbeat", "COORDINATOR_LOAD_IN_PROGRESS"):  # it does not learn that it was expelled
        errors = [TimeoutError]

        def handle(order, transaction):
            if errors:
                raise errors[0]
            books.bill(order, transaction)

        config = {"session.timeout.ms": 200_000}
        running = start(handle, config, database=books.url, wait_on=TimeoutError)
        wait_until(lambda: running.status().waiting_for and processors.group_offsets(broker))
        broker.clock.advance_ms(300_000)
        books.run(broker, config=config)
        errors.clear()
        broker.produce("orders", "5")

        assert final_invoices(broker) == [*ORDERS, b"5"]
    assert books.rows() == books.calls == [*ALL, 5]


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    "bad", [{"value": bytes(1_950)}, {"key": None}, {"partition": 1}, {"headers": {"n": 1}}, {"topic": "a b"}], ids=min
)
def test_bad_output_is_rejected_before_its_rows_commit(broker, books, bad):
    broker.create_topic("totals", config={"cleanup.policy": "compact", "max.message.bytes": 2_000})

    def handle(order, transaction):
        books.bill(order, transaction)
        if order.offset() in {2, 4}:
            good = {"topic": "totals", "key": "k", "value": bytes(1_929)}  # a batch of exactly 2,000 bytes
            transaction.send(**good | (bad if order.offset() == 2 else {}))

    books.run(broker, handle, dead_letter_topic="failed")

    assert_only_order_two_failed(broker, books)


@pytest.mark.sample(2)
@pytest.mark.parametrize(
    ("codec", "level"), [("gzip", -1), ("gzip", 12), ("snappy", -1), ("lz4", -1), ("lz4", 9), ("zstd", -1)]
)
def test_output_is_rejected_before_its_rows_commit_only_if_it_is_too_large_when_compressed(broker, books, codec, level):
    broker.create_topic("reports", config={"max.message.bytes": 2_000})
    noise = random.Random(0).randbytes(2_200)
    reports = [bytes(20_000), noise[:1_000] * 5, noise, noise[:1_930]]  # the last is a batch of exactly 2,000 bytes

    def handle(order, transaction):
        books.bill(order, transaction)
        if order.offset() < len(reports):
            transaction.send("reports", reports[order.offset()])

    books.run(
        broker, handle, config={"compression.type": codec, "compression.level": level}, dead_letter_topic="failed"
    )

    assert_only_order_two_failed(broker, books)
    assert [each.value for each in broker.records("reports")] == [each for each in reports if each != noise]


@pytest.mark.sample(2)
@pytest.mark.parametrize(("codec", "level"), [("gzip", 1), ("gzip", 9), ("snappy", -1), ("lz4", 9), ("zstd", -1)])
@pytest.mark.parametrize("spare_bytes", [0, -1])
def test_broker_decides_on_compressed_output_at_its_limit(broker, books, *, codec, level, spare_bytes):
    choose = random.Random(1)
    report = str([choose.randrange(10) for _ in range(30_000)]).encode()
    config = {"compression.type": codec, "compression.level": level}
    broker.create_topic("control")
    control = Producer(broker.client_config() | config)
    control.produce("control", report)
    assert control.flush(60) == 0
    size = sum(file.stat().st_size for file in broker.data_dir.glob("topic=control-*/*.log"))
    broker.create_topic("reports", config={"max.message.bytes": size + spare_bytes})

    def handle(order, transaction):
        books.bill(order, transaction)
        if order.offset() == 2:
            transaction.send("reports", report)

    books.run(broker, handle, config=config, dead_letter_topic="failed")

    assert [each.value for each in broker.records("reports")] == [report] * (spare_bytes == 0)
    if spare_bytes:
        assert_only_order_two_failed(broker, books)
    else:
        assert (books.rows(), invoices(broker), broker.records("failed")) == (ALL, ORDERS, [])


def test_output_to_a_topic_that_the_broker_creates_is_checked_before_its_rows_commit(books):
    def handle(order, transaction):
        books.bill(order, transaction)
        if order.offset() == 2:
            transaction.send("reports", bytes(2_000_000))

    with Broker() as broker:
        for order in ORDERS:
            broker.produce("orders", order)

        books.run(broker, handle, dead_letter_topic="failed")

        assert_only_order_two_failed(broker, books)


def test_output_to_a_topic_that_stays_missing_stops_the_processor_before_its_rows_commit(broker, books):
    def misspell(order, transaction):
        books.bill(order, transaction)
        transaction.send("invioces", order.value())

    with pytest.raises(FatalError) as caught:
        books.run(broker, misspell, config={"topic.metadata.propagation.max.ms": 100}, dead_letter_topic="failed")
    assert (caught.value.kafka_error.name, books.rows()) == ("UNKNOWN_TOPIC_OR_PARTITION", [])

    books.run(broker)

    assert (books.rows(), invoices(broker)) == (ALL, ORDERS)


@pytest.mark.parametrize("is_dropped", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_output_that_is_rejected_after_the_sql_commit_stops_the_processor(broker, books, is_dropped):
    def handle(order, transaction):
        books.bill(order, transaction)
        if order.offset() == 2:
            configure(broker, "invoices", {"max.message.bytes": "500"})
            transaction.send("invoices", bytes(1_000))

    with pytest.raises(RecordFailedError) as caught:
        books.run(broker, handle, dead_letter_topic="failed")
    assert (caught.value.offset, broker.records("failed")) == (2, [])
    if not is_dropped:
        configure(broker, "invoices", {"max.message.bytes": "2000"})

    books.run(broker, accept_loss=is_dropped)

    assert books.rows() == books.calls == ALL
    assert invoices(broker) == [b"0", b"1", *([] if is_dropped else [b"2", bytes(1_000)]), b"3", b"4"]


class Base(DeclarativeBase):
    pass


class Customer(Base):
    __tablename__ = "customers"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.mark.slow
@pytest.mark.parametrize("books", BOTH, indirect=True)
@pytest.mark.parametrize("mistake", ["COMMIT", "ROLLBACK", "INSERT INTO deferred VALUES (9)", "session"])
def test_record_that_ends_the_whole_transaction_fails_alone(broker, books, mistake):
    Base.metadata.create_all(books.engine)
    books.execute("INSERT INTO customers VALUES (2)")
    books.execute("CREATE TABLE deferred (id INTEGER REFERENCES customers DEFERRABLE INITIALLY DEFERRED)")

    def handle(order, transaction):
        books.bill(order, transaction)
        if mistake == "session":
            with Session(transaction.db) as session, session.begin():
                session.add(Customer(id=order.offset()))
        elif order.offset() == 2:
            transaction.db.execute(mistake)

    books.run(broker, handle, database=books.engine if mistake == "session" else books.url, dead_letter_topic="failed")

    assert_only_order_two_failed(broker, books)


@pytest.mark.parametrize("mistake", ["did not commit", "did not await", "connection of its own"])
def test_write_that_would_be_lost_or_doubled_fails_its_record(broker, books, mistake):
    engine = create_async_engine(books.url.replace(":", "+aiosqlite:", 1), poolclass=sql.NullPool)
    Base.metadata.create_all(books.engine)

    async def handle(order, transaction):
        made = mistake if order.offset() == 2 else None
        statement = books.bill(order, transaction)
        if made != "did not await":
            await statement
        async with AsyncSession(engine if made == "connection of its own" else transaction.db) as session:
            session.add(Customer(id=order.offset()))
            if made != "did not commit":
                await session.commit()

    books.run(broker, handle, database=engine, dead_letter_topic="failed")

    assert_only_order_two_failed(broker, books)
    assert books.execute("SELECT id FROM customers") == [0, 1, 3, 4]
    assert mistake.encode() in dict(broker.records("failed")[0].headers)["__dlq.errors.message"]


@pytest.mark.peer
@pytest.mark.parametrize("books", ["postgresql"], indirect=True)
@pytest.mark.parametrize("reason", ["declined", "without a statement"])
def test_handler_that_outlasts_the_idle_limit_is_not_an_outage(broker, books, reason):
    def handle(order, transaction):
        transaction.db.execute("SET LOCAL idle_in_transaction_session_timeout = 100")
        time.sleep(1)
        if reason == "declined":
            raise ValueError(reason)

    with pytest.raises(RecordFailedError, match=reason):
        books.run(broker, handle)


@pytest.mark.parametrize("is_at_start", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_locked_database_is_waited_out(broker, books, start, monkeypatch, is_at_start):
    monkeypatch.setattr(guard, "LOCK_WAIT_MS_MAX", 10)
    with closing(sqlite3.connect(books.path, timeout=TIMEOUT_S)) as other:
        if is_at_start:
            other.execute("BEGIN IMMEDIATE")
        running = start(books.bill, database=books.url, retries=0)
        if not is_at_start:
            assert final_invoices(broker) == ORDERS
            other.execute("BEGIN IMMEDIATE")
        broker.produce("orders", "5")
        wait_until(lambda: "locked" in str(running.status().waiting_for))

    assert final_invoices(broker) == [*ORDERS, b"5"]
    assert books.rows() == [*ALL, 5]
    wait_until(lambda: running.status().waiting_for is None)


def test_group_that_gains_a_database_continues_and_then_needs_it(broker, books):
    processor(broker).run(follow=False)
    books.run(broker)
    broker.produce("orders", "5")

    with pytest.raises(LogChangedError, match="has none"):
        processor(broker).run(follow=False)
    books.run(broker)

    assert books.rows() == [5]
    assert invoices(broker) == [*ORDERS, b"5"]


@pytest.mark.parametrize(
    ("change", "rows"), [("is empty", [*ALL, 5, 6]), ("went back", [*ALL, 6]), ("was reset", [*ALL, 5, 5, 6])]
)
def test_database_that_disagrees_with_the_group_stops_it_until_accepted(broker, books, tmp_path, change, rows):
    books.run(broker)
    shutil.copy(books.path, tmp_path / "copy")
    broker.produce("orders", "5")
    books.run(broker)
    broker.produce("orders", "6")
    {
        "is empty": lambda: books.execute("DROP TABLE exactlog_projections"),
        "went back": lambda: shutil.copy(tmp_path / "copy", books.path),
        "was reset": lambda: processors.reset_group(broker, 5),
    }[change]()

    for _ in range(2):
        with pytest.raises(LogChangedError, match=change):
            books.run(broker)
    books.run(broker, accept_loss=True)
    books.run(broker)

    assert books.rows() == rows


@pytest.mark.slow
@pytest.mark.quick
def test_restore_that_loses_only_output_stops_it_and_doubles_no_row(books, tmp_path):
    with closing(ChangingLog(tmp_path)) as log:
        log.broker.produce("orders", "0")
        books.run(log.broker)
        log.broker.produce("orders", "1")
        restore = log.back_up()
        books.run(log.broker)
        restore()
        log.broker.produce("orders", "2")

        with pytest.raises(LogChangedError, match="log went back"):
            books.run(log.broker)
        books.run(log.broker, accept_loss=True)

        assert (books.rows(), invoices(log.broker)) == ([0, 1, 2], [b"0", b"2"])


def test_restore_names_the_offsets_of_lost_letters_and_the_hint_gives_each_row_once(books, tmp_path):
    def fail(order, transaction):
        raise ValueError("no price")

    with closing(ChangingLog(tmp_path)) as log:
        log.broker.produce("orders", "0")
        books.run(log.broker)
        log.broker.produce("orders", "1")
        restore = log.back_up()
        processor(log.broker, fail, database=books.url, dead_letter_topic="failed", retries=0).run(follow=False)
        restore()

        with pytest.raises(LogChangedError, match="dead letters of offsets 1 to 1 are lost") as caught:
            books.run(log.broker)
        assert "no row, output or letter, so produce it again" in caught.value.hint
        books.run(log.broker, accept_loss=True)
        assert books.rows() == [0]
        log.broker.produce("orders", "1")
        books.run(log.broker)

        assert (books.rows(), invoices(log.broker)) == ([0, 1], [b"0", b"1"])


def test_unusable_database_argument_is_rejected(exactlog_broker):
    for database in ("mysql://shop", "sqlite:///:memory:", 7, create_async_engine("sqlite+aiosqlite:///unused.db")):
        with pytest.raises(ConfigError):
            processor(exactlog_broker, database=database)


def test_stored_formats_of_version_1_do_not_change():
    position = ReadPosition(8, "00000000-0000-0000-0000-000000000001", 3)
    offset = GroupOffset(position, has_database=True)
    progress = Progress(position, 7, [(7, [("i", b"v", "k", -1, 0, [("h", None)])])])
    metadata = "exactlog.processor/1 352441c2 8@00000000000000000000000000000001.3 db"
    row = (
        '{"version":1,"position":{"offset":8,"topic_id":"00000000-0000-0000-0000-000000000001","epoch":3},'
        '"sent":7,"unsent":"kZIHkZahacQBdqFr/wCRkqFowA==","replaces":""}'
    )

    assert (encode_metadata(offset, cluster_id="abc"), encode_progress(progress)) == (metadata, row)
    assert (decode_metadata(8, metadata, cluster_id="abc"), decode_progress(row)) == (offset, progress)
    with pytest.raises(DecodeError):
        decode_progress(row.replace('"version":1', '"version":3'))
