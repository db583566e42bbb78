"""Projections and the store with a pooler, timeouts and planner statistics."""

import asyncio
from contextlib import ExitStack, closing

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine

from exactlog.errors import ProjectionFailed, Retriable
from exactlog.journal import Journals
from exactlog.journal.stores.store_url import journal_store
from exactlog.sql.isolation import take_turn
from exactlog.sql.locations import database_at
from tests.peers.gate import skip_without_peer
from tests.peers.pgbouncer import pgbouncer
from tests.support.waiting import async_wait_until
from tests.unit.journal.projections.views import running
from tests.unit.journal.replicating import pointer_at

pytestmark = pytest.mark.peer


@pytest.fixture
def view(postgres_view):
    return postgres_view


@pytest.fixture
def database(view):
    return view.url.rpartition("/")[2]


@pytest.fixture
def pooled(postgresql, database, tmp_path):
    with ExitStack() as stack:
        with skip_without_peer():
            url = stack.enter_context(pgbouncer(postgresql, database, tmp_path))
        yield url


@pytest.mark.parametrize("has_engine", [False, True])
async def test_projection_works_behind_pgbouncer(journals, journal, topic, view, pooled, *, has_engine):
    def handle(event, db):
        view.handle(event, db.connection.dbapi_connection if has_engine else db)

    await view.projection(journals, topic).run(follow=False)
    if has_engine:
        pooled = create_engine(pooled.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool)
    await journal.append(list(range(1_010)))
    await view.projection(journals, topic, handle, database=pooled, attempts=1).run(follow=False)

    assert await view.events() == list(map(str, range(1_010)))


async def test_store_commits_synchronously_behind_pgbouncer(log_url, topic, view, database, pooled):
    view.query(f"ALTER DATABASE {database} SET synchronous_commit = off")
    async with journal_store(pooled) as store:
        for table in ("journal", "snapshot", "pointer2", "setting"):
            view.query(
                f"ALTER TABLE exactlog.{table} ADD CHECK (current_setting('synchronous_commit') = 'on') NOT VALID"
            )
        async with Journals.open(log_url, store=store, replicate=[topic]) as journals:
            appended = await journals[topic, "a"].append([1])
            await pointer_at(store, topic, appended.offset)
            assert await journals[topic, "a"].snapshot(1) == 1


@pytest.mark.parametrize("is_pooled", [False, True])
async def test_timeout_cancels_the_query_on_the_server(journal, view, pooled, is_pooled):
    def waiting():
        return view.query("SELECT 1 FROM pg_locks WHERE NOT granted")

    async with journal_store(f"{pooled if is_pooled else view.url}?request_timeout=3") as store:
        with psycopg.connect(view.url) as blocker:
            blocker.execute("LOCK exactlog.metajournal")
            reading = asyncio.create_task(store.head(journal.key))
            await async_wait_until(waiting)
            with pytest.raises(Retriable):
                await reading
            await async_wait_until(lambda: not waiting())
        assert await store.head(journal.key) is None


@pytest.mark.parametrize("kind", ["new", "old", "old with a view"])
async def test_erasure_leaves_no_payload_in_the_statistics_or_warns(log_url, topic, view, kind, caplog):
    def is_sampled():
        view.query("ANALYZE exactlog.journal")
        return bool(view.query("SELECT 1 FROM pg_stats s WHERE schemaname = 'exactlog' AND s::text LIKE '%secret%'"))

    async with Journals.open(log_url, store=view.url, replicate=[topic]) as journals:
        if kind != "new":
            view.query("ALTER TABLE exactlog.journal ALTER payload_txt SET STATISTICS -1")
        if kind == "old with a view":
            view.query("CREATE VIEW report AS SELECT payload_txt FROM exactlog.journal")
        appended = await journals[topic, "a"].append(["secret 1", "secret 2"], headers={"who": "secret"})
        await pointer_at(journals.parts.store, topic, appended.offset)
        assert is_sampled() == (kind != "new")
        await journals[topic, "a"].erase(allow_remnants=True)

    assert is_sampled() == ("pg_stats may keep" in caplog.text) == (kind == "old with a view")


def test_failed_restart_of_a_strict_transaction_leaves_no_lock_in_the_session(view):
    def send_with_error(statements):
        connection.execute_all(
            [each.replace("COMMIT AND CHAIN", "COMMIT AND CHAIN; SELECT 1 / 0") for each in statements]
        )

    with closing(database_at(view.url)) as connection:
        connection.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
        with pytest.raises(psycopg.errors.DivisionByZero):
            take_turn(connection, view.name, send=send_with_error)
        assert view.query("SELECT 1 FROM pg_locks WHERE locktype = 'advisory'") == []


async def test_rebuild_has_no_lock_timeout(journals, topic, view):
    def reset(db):
        timeouts.extend(db.execute("SHOW lock_timeout").fetchone())

    timeouts = []
    projection = view.projection(journals, topic, reset=reset)
    await projection.run(follow=False)
    await projection.rebuild()

    assert timeouts == ["5s", "0"]


async def test_limit_that_only_a_batch_exceeds_fails_no_event(journals, journal, topic, view):
    def handle(event, db):
        view.handle(event, db)
        if db.execute("SELECT count(*) > 2 FROM seen WHERE xmin = pg_current_xact_id()::xid").fetchone()[0]:
            db.execute("DO $$ BEGIN RAISE out_of_memory; END $$")

    await journal.append(list("abcdefg"))
    await view.projection(journals, topic, handle, attempts=1).run(follow=False)

    assert await view.events() == list("abcdefg")


async def test_statement_timeout_fails_a_slow_event_but_not_a_locked_view(journals, journal, topic, view, database):
    await view.projection(journals, topic).run(follow=False)
    view.query(f"ALTER DATABASE {database} SET statement_timeout = '1s'")
    await journal.append(["a"])
    slow = view.projection(journals, topic, lambda _, db: db.execute("SELECT pg_sleep(60)"), attempts=1)
    with pytest.raises(ProjectionFailed, match="QueryCanceled"):
        await slow.run(follow=False)

    failing = journals.metrics.registry.gauge("exactlog_projection_failing", "", {"projection": view.name})
    failing.set(0)
    with psycopg.connect(view.url) as migration:
        migration.execute("LOCK seen")
        async with running(view.projection(journals, topic, attempts=1, on_error="set_aside")) as caught_up:
            await async_wait_until(lambda: failing.value)
            migration.commit()
            await caught_up()
    assert await view.events() == ["a"]
