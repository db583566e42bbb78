"""Two batches that overlap in PostgreSQL give the result of a serial run."""

import asyncio
import threading

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine, event, exc

from exactlog.core.journal.projection_format import VERSION, Header, Progress
from exactlog.core.log.positions import ReadPosition
from exactlog.journal.projections.projection import target_of

pytestmark = pytest.mark.peer


def read_then_write(execute):
    ((count,),) = execute("SELECT count FROM totals WHERE id = 0")
    execute(f"UPDATE totals SET count = {count + 1} WHERE id = 0")


def update_or_insert(execute):
    if not execute("UPDATE totals SET count = count + 1 WHERE id = 1").rowcount:
        execute("INSERT INTO totals VALUES (1, 1)")


def insert_or_update(execute):
    execute("SAVEPOINT attempt")
    try:
        execute("INSERT INTO totals VALUES (1, 1)")
    except (psycopg.IntegrityError, exc.IntegrityError):
        execute("ROLLBACK TO attempt")
        execute("UPDATE totals SET count = count + 1 WHERE id = 1")


def lock_then_number(execute):
    execute("SELECT 1 FROM totals WHERE id = 0 FOR UPDATE")
    execute("INSERT INTO totals SELECT NULL, max(count) + 1 FROM totals")


@pytest.fixture(params=["url", "psycopg"])
def overlap(request, journals, topic, postgres_view):
    """Return a function that runs a batch after another one's snapshot, and returns the number of handler calls."""
    database = postgres_view.url
    if request.param != "url":
        database = create_engine(database.replace(":", f"+{request.param}:", 1), poolclass=NullPool)
        event.listen(database, "begin", lambda db: db.exec_driver_sql("SELECT set_config('app.tenant', 'a', true)"))
    postgres_view.query("CREATE TABLE totals (id int UNIQUE, count int); INSERT INTO totals VALUES (0, 0)")
    has_snapshot = threading.Event()
    other_has_run = threading.Event()
    calls = []

    async def commit(target, partition, work):
        def handle(_, db):
            calls.append(partition)
            if partition == 0:
                has_snapshot.set()
            assert (has_snapshot if partition else other_has_run).wait(60)
            work(getattr(db, "exec_driver_sql", db.execute))
            other_has_run.set()

        try:
            await (await target.claim(partition)).commit(lambda call: call(handle, None) or Progress(ReadPosition(1)))
        finally:
            await target.aclose()

    async def run(first, second):
        targets = [target_of(journals.parts, postgres_view.name, database) for _ in range(2)]
        await targets[0].rebuild(Header(VERSION, topic))
        await asyncio.gather(commit(targets[0], 0, first), commit(targets[1], 1, second))
        return len(calls)

    return run


@pytest.mark.parametrize("work", [read_then_write, update_or_insert, insert_or_update, lock_then_number])
async def test_batches_on_a_shared_row_lose_no_update(overlap, postgres_view, work):
    await overlap(work, work)
    assert postgres_view.query("SELECT max(count) FROM totals") == [(2,)]


async def test_batches_on_independent_rows_commit_concurrently(overlap, postgres_view):
    assert await overlap(read_then_write, update_or_insert) == 2
    assert postgres_view.query("SELECT count FROM totals") == [(1,), (1,)]
