"""A handler that reads through another connection of its engine sees the rows of all earlier inputs."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from functools import cache

import pytest
import sqlalchemy as sql
from sqlalchemy.orm import Session

from exactlog.eos.processing import serial_dispatch
from exactlog.journal.projections import partition_worker
from exactlog.sql import outside_reads
from tests.conformance.eos.processors import processor
from tests.contract.sql.test_sql_rules import ENGINES, on
from tests.contract.sql.workers import execute, insert, scalar

NUMBERS = list(range(24))


@pytest.fixture(autouse=True)
def one_batch(monkeypatch):
    monkeypatch.setattr(serial_dispatch, "BATCH_DURATION_S_MAX", 60)
    monkeypatch.setattr(partition_worker, "_BATCH_S", 60)
    monkeypatch.setattr(outside_reads, "LONE_CALLS", 3)


def committed_count(engine):
    with engine.connect() as other:
        return scalar(other, "SELECT count(*) FROM seen")


def let_through(read, _db):
    return read()


def catch(read, _db):
    with suppress(BaseException):
        return read()
    return -1


def wrap(read, _db):
    try:
        return read()
    except BaseException as error:
        raise ValueError("no count") from error


def group(read, _db):
    """Wrap the error as a `TaskGroup` does."""
    try:
        return read()
    except BaseException as error:  # noqa: BLE001
        raise BaseExceptionGroup("tasks failed", [error, ValueError("no count")]) from None


def in_session(read, db):
    with Session(db) as session, session.begin():
        session.execute(sql.text("SELECT 1"))
        return read()


@on(ENGINES)
@pytest.mark.sample(8)
@pytest.mark.parametrize("habit", [let_through, catch, wrap, group, in_session])
def test_rare_reads_see_all_earlier_rows_and_repeat_at_most_one_batch(service, habit):
    def handle(number, db):
        calls[number] += 1
        insert(number, db)
        if number in {6, 13, 20}:
            execute(db, f"INSERT INTO total VALUES ({habit(lambda: committed_count(db.engine), db)})")

    calls = Counter()
    service.send(NUMBERS)
    service.run(handle)

    assert service.seen() == NUMBERS
    assert service.query("SELECT cents FROM total ORDER BY cents") == [0, 6, 13, 20]
    assert {number for number, count in calls.items() if count > 1} <= {*range(7), 13, 20}


@on(ENGINES)
@pytest.mark.sample(2)
def test_handler_that_always_reads_is_called_once_for_each_input(service):
    def handle(number, db):
        counts.append(committed_count(db.engine))
        insert(number, db)

    counts = []
    service.send(NUMBERS)
    service.run(handle)
    assert counts == NUMBERS


@on(["sqlite-engine"])
def test_cache_of_a_handler_never_gets_a_stale_result(service):
    def handle(number, db):
        insert(number, db)
        if number in {6, 13}:
            execute(db, f"INSERT INTO total VALUES ({count_at(number)})")

    engine = service.database()
    count_at = cache(lambda _number: committed_count(engine))
    service.send(NUMBERS)
    service.run(handle, engine)
    assert service.query("SELECT cents FROM total ORDER BY cents") == [0, 6, 13]


@on(ENGINES)
@pytest.mark.sample(4)
def test_cache_of_a_handler_never_gets_its_fallback_for_a_failed_read(service):
    def handle(number, db):
        insert(number, db)
        if number == 6:
            if not cached:
                try:
                    cached.append(committed_count(db.engine))
                except Exception:  # noqa: BLE001
                    cached.append(-1)
            execute(db, f"INSERT INTO total VALUES ({cached[0]})")

    cached = []
    service.send(NUMBERS)
    service.run(handle)
    assert service.query("SELECT cents FROM total ORDER BY cents") == [0, 6]


@on(["sqlite-engine"])
def test_interruption_that_a_handler_keeps_and_raises_again_fails_only_its_input(service):
    def handle(number, db):
        execute(db, "UPDATE total SET cents = cents + 1")
        if number == 6:
            if not lookups:
                lookups.append(threads.submit(copy_context().run, committed_count, db.engine))
            lookups[0].result()

    lookups = []
    threads = service.enter_context(ThreadPoolExecutor(1))
    service.send(NUMBERS)
    service.run(handle)
    assert service.query("SELECT cents FROM total") == [len(NUMBERS) - 1]


@on(["sqlite-engine"])
def test_calls_share_a_commit_again_after_enough_calls_without_a_read(service):
    def handle(number, db):
        if number == 0:
            committed_count(db.engine)
        counts.append(committed_count(service.engine))  # a second engine is not watched
        insert(number, db)

    counts = []
    service.send(range(7))
    service.run(handle)
    assert counts == [0, 1, 2, 3, 4, 4, 4]


@on(["sqlite-engine"])
def test_rare_read_starts_no_lone_commits_until_another_follows_soon(service):
    def handle(number, db):
        if number in {5, 8}:
            reads[number] = committed_count(db.engine)
        counts[number] = committed_count(service.engine)
        insert(number, db)

    reads, counts = {}, {}
    service.send(range(14))
    service.run(handle)
    assert reads == {5: 5, 8: 8}
    assert [counts[number] for number in range(5, 14)] == [5, 6, 6, 8, 9, 10, 11, 12, 12]


@pytest.fixture
def engine(broker, tmp_path):
    """Return an engine with the table `seen`. A topic with the folder's name has the numbers."""
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sql.NullPool)
    with engine.begin() as db:
        execute(db, "CREATE TABLE seen (number INTEGER PRIMARY KEY)")
    for number in NUMBERS:
        broker.produce(tmp_path.name, str(number))
    return engine


def test_lone_commits_share_a_transaction_of_the_log(broker, engine, tmp_path):
    def handle(record, transaction):
        transaction.send(output, str(committed_count(engine)))
        insert(int(record.value()), transaction.db)

    name, output = tmp_path.name, f"{tmp_path.name}.counts"
    processor(broker, handle, group=name, topics=[name], database=engine).run(follow=False)

    records = broker.records(output)
    assert [int(each.value) for each in records] == NUMBERS
    assert records[-1].offset < len(NUMBERS) + 6  # each transaction adds a marker


def test_list_that_reads_is_repeated_whole_after_the_earlier_lists(broker, engine, tmp_path):
    def handle(records, transaction):
        first = int(records[0].value())
        for record in records:
            insert(int(record.value()), transaction.db)
        if first >= 8:
            seen.append((first, len(records), committed_count(engine)))

    name, seen = tmp_path.name, []
    options = {"handle_batch": handle, "batch_records_max": 4, "retries": 0}
    processor(broker, None, group=name, topics=[name], database=engine, **options).run(follow=False)
    assert seen == [(first, 4, first) for first in (8, 12, 16, 20)]
