"""A handler that fails while it reads rows, in any way that its driver offers, fails only its own input.

Each reader yields rows. The handler keeps it alive after the failure, as a traceback does.
"""
# ruff: noqa: F401, F811  the fixtures are imported

import asyncio
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from inspect import isawaitable

import pytest
import sqlalchemy as sql
from sqlalchemy.util import await_only

from exactlog.sql import psycopg_locks
from tests.contract.sql.conftest import broker, service
from tests.contract.sql.test_sql_rules import EVERY, on
from tests.contract.sql.workers import POSTGRES, SQLITE, execute, insert

pytestmark = pytest.mark.filterwarnings("ignore:.*ServerCursor.*:ResourceWarning")

ROWS = "WITH RECURSIVE up(n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM up WHERE n < 5000) SELECT n FROM up, total"
PSYCOPG = POSTGRES[:3]
ASYNCPG = POSTGRES[3:]


def driver_of(db):
    return db.connection.driver_connection if isinstance(db, sql.Connection) else db


def finished(result):
    return await_only(result) if isawaitable(result) else result


def rows_of(source):
    if not hasattr(source, "__aiter__"):
        yield from (row for row in source)  # without the expression, the end of this generator closes the cursor
        return
    iterator = aiter(source)
    with suppress(StopAsyncIteration):
        while True:
            yield await_only(awaited(anext(iterator)))


async def awaited(awaitable):
    return await awaitable


def select(db):
    return execute(db, ROWS)


def returning(db):
    return execute(db, "INSERT INTO seen VALUES (101), (102), (103) RETURNING number")


def streamed_result(db):
    return db.exec_driver_sql(ROWS, execution_options={"stream_results": True})


def driver_returning(db):
    return finished(driver_of(db).execute("INSERT INTO seen VALUES (101), (102), (103) RETURNING number"))


def blob(db):
    execute(db, "UPDATE total SET cents = zeroblob(8)")
    opened = driver_of(db).blobopen("total", "cents", 1)
    return iter(lambda: opened.read(1), b"")


def named_cursor(db):
    return finished(driver_of(db).cursor("pages").execute(ROWS))


def stream(db):
    return driver_of(db).cursor().stream(ROWS)


def copy(db):
    block = driver_of(db).cursor().copy(f"COPY ({ROWS}) TO STDOUT")
    yield from rows_of(await_only(block.__aenter__()) if hasattr(block, "__aenter__") else block.__enter__())


def asyncpg_cursor(db):
    return driver_of(db).cursor(ROWS)


READERS = {
    select: EVERY,
    returning: EVERY,
    streamed_result: SQLITE[1:] + POSTGRES[1:],
    driver_returning: SQLITE[1:],
    blob: SQLITE[:2],
    named_cursor: PSYCOPG,
    stream: PSYCOPG,
    copy: PSYCOPG,
    asyncpg_cursor: ASYNCPG,
}


def cases(readers):
    return [
        pytest.param(kind, read, marks=[pytest.mark.peer] if kind in POSTGRES else [], id=f"{kind}-{read.__name__}")
        for read, kinds in readers.items()
        for kind in kinds
    ]


def assert_only_even_inputs_fail(service, mistake):
    """The first failure begins a batch, and the second follows a good input."""

    def handle(number, db):
        insert(number, db)
        if number % 2 == 0:
            mistake(db)

    for number in range(4):
        service.send([number], key=3 * number)  # a projection also sets aside the later events of the same key
    service.run(handle)
    assert service.seen() == [1, 3]
    service.query("DELETE FROM seen")  # no abandoned connection has kept a lock


@pytest.mark.sample(8)
@pytest.mark.parametrize(("kind", "read"), cases(READERS))
def test_failure_among_unread_rows_fails_only_its_input(service, read):
    def fail(db):
        rows = rows_of(read(db))
        first_rows.append(next(rows))
        kept.append(rows)
        raise ValueError("a bad row")

    kept, first_rows = [], []
    assert_only_even_inputs_fail(service, fail)
    assert len(first_rows) >= 2
    for rows in kept:  # an open named cursor warns when it is deleted, which must not happen in a later test
        rows.close()


@pytest.mark.sample(2)
@pytest.mark.parametrize(("kind", "read"), cases({returning: SQLITE[:2], stream: PSYCOPG, copy: PSYCOPG}))
def test_return_from_an_unfinished_statement_fails_only_its_input(service, read):
    def leave(db):
        kept.append(rows_of(read(db)))
        next(kept[-1])

    kept = []
    assert_only_even_inputs_fail(service, leave)


@pytest.mark.sample(2)
@pytest.mark.parametrize(("kind", "read"), cases({stream: PSYCOPG, copy: PSYCOPG}))
def test_statement_inside_an_unfinished_statement_fails_only_its_input(service, read, monkeypatch):
    def nest(db):
        try:
            for _ in rows_of(read(db)):
                execute(db, "SELECT 1")
        except Exception as error:
            errors.append(str(error))
            raise

    monkeypatch.setattr(psycopg_locks, "_OWN_WAIT_S", 0.01)
    errors = []
    assert_only_even_inputs_fail(service, nest)
    assert {"a stream or a COPY of the same connection is unfinished" in error for error in errors} == {True}


@pytest.mark.sample(2)
@on(PSYCOPG)
def test_statement_of_another_thread_or_task_waits_for_a_stream(service, monkeypatch):
    def handle(number, db):
        rows = rows_of(stream(db))
        next(rows)
        statement = f"INSERT INTO seen VALUES ({number})"
        if "async" in service.kind:
            other = asyncio.create_task(driver_of(db).execute(statement))
            await_only(asyncio.wait([other], timeout=0.2))
        else:
            other = service.enter_context(ThreadPoolExecutor(1)).submit(driver_of(db).execute, statement)
            wait([other], timeout=0.2)
        assert len(list(rows)) == 4999
        finished(other)
        other.result()

    monkeypatch.setattr(psycopg_locks, "_OWN_WAIT_S", 0.01)
    service.send([1])
    service.run(handle)
    assert service.seen() == [1]


@on(["postgresql-async-psycopg"])
def test_statement_after_a_break_from_an_async_stream_succeeds(service):
    async def read_one_row(driver):
        async for _ in driver.cursor().stream("VALUES (1), (2)"):
            break

    def handle(number, db):
        await_only(read_one_row(driver_of(db)))
        insert(number, db)

    service.send([1])
    service.run(handle)
    assert service.seen() == [1]


@pytest.mark.parametrize("query", ["SELECT 1", "SELECT generate_series(1, 5000000)"], ids=["complete", "running"])
@on(ASYNCPG)
def test_failure_in_the_receiver_of_a_copy_fails_only_its_input(service, query):
    async def receive(_chunk):
        raise ValueError("a bad row")

    assert_only_even_inputs_fail(service, lambda db: await_only(driver_of(db).copy_from_query(query, output=receive)))


@pytest.mark.sample(2)
@on(EVERY)
def test_cursor_that_a_handler_keeps_works_in_later_batches(service):
    def handle(number, db):
        if not kept:
            kept.append(db.connection.cursor() if isinstance(db, sql.Connection) else db.cursor())
        kept[0].execute(f"INSERT INTO seen VALUES ({number})")

    kept = []
    worker = service.start(handle, skips=False)
    for number in range(2):
        service.send([number])
        service.wait_for(range(number + 1))
    worker.stop()
    worker.join()


@pytest.mark.sample(2)
@on(SQLITE[1:] + POSTGRES[1:])
def test_driver_connection_of_an_engine_writes_in_the_batch(service):
    def handle(number, db):
        finished(db.connection.driver_connection.execute(f"INSERT INTO seen VALUES ({number})"))
        if number == 2:
            raise ValueError("a bad input")

    for number in (1, 2, 3):
        service.send([number], key=3 * number)
    service.run(handle)
    assert service.seen() == [1, 3]
