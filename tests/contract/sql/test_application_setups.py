"""A worker runs with the application's tracer, account, listeners and pool, and leaves them usable."""

import pwd
import sqlite3
from contextlib import closing, suppress

import asyncpg
import psycopg
import pytest
import sqlalchemy as sql
from psycopg_pool import AsyncConnectionPool, ConnectionPool
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.util import greenlet_spawn

from exactlog.journal import Retriable
from exactlog.journal.stores.store_url import journal_store
from exactlog.sql.engine_connections import finished
from exactlog.sql.failures import translating_errors
from exactlog.sql.guard import LOCK_WAIT_MS_MAX
from exactlog.sql.locations import database_at
from exactlog.testing import Cluster
from tests.cluster.support import FAST, new_producer, produce, values_of
from tests.contract.progress.test_databases import at_ports, keepalive_of
from tests.contract.sql.test_sql_rules import on
from tests.contract.sql.workers import POSTGRES, SQLITE, insert, scalar
from tests.support.tcp_proxy import needs_packet_filter

ENGINES = POSTGRES[1:]


@on(SQLITE[1:])
@pytest.mark.parametrize("autocommit", [True, False])
def test_sqlite_engine_commits_the_good_rows_with_each_value_of_autocommit(service, autocommit):
    def handle(number, db):
        insert(number, db)
        assert number != 1

    options = {"autocommit": autocommit, "check_same_thread": "async" in service.kind}
    service.send(range(3))

    service.run(handle, service.database(connect_args=options))

    assert service.seen() == [0, 2]


class Traced:
    """Passes everything on to a connection without being one, as OpenTelemetry's proxy does."""

    def __init__(self, target):
        object.__setattr__(self, "_target", target)

    def __getattr__(self, name):
        return getattr(self._target, name)

    def __setattr__(self, name, value):
        setattr(self._target, name, value)


@pytest.fixture
def traced_sqlite(monkeypatch):
    connect = sqlite3.connect
    for module in (sqlite3, sqlite3.dbapi2):
        monkeypatch.setattr(module, "connect", lambda *arguments, **options: Traced(connect(*arguments, **options)))


@pytest.fixture
def without_home(postgresql, monkeypatch):
    def find_no_user(uid):
        raise KeyError(uid)

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.setattr(pwd, "getpwuid", find_no_user)


def insert_all_but_two(number, db):
    """The failure makes a worker roll back, and open another connection."""
    insert(number, db)
    if number == 2:
        raise ValueError(number)


async def check_store(url):
    async with journal_store(url) as store:
        await store.put_setting("color", "green")
        assert await store.setting("color") == "green"


def listen(engine, name, listener):
    sql.event.listen(getattr(engine, "sync_engine", engine), name, listener)


def run_on(connection, statement):
    with closing(connection.cursor()) as cursor:
        cursor.execute(statement)
        return cursor.fetchall() if cursor.description else None


# --- tracers and accounts ---------------------------------------------------------------------------------------------


@on(SQLITE)
def test_worker_runs_with_a_traced_sqlite(traced_sqlite, service):
    service.send([1, 2, 3])
    service.run(insert_all_but_two)
    assert service.seen() == [1, 3]


async def test_store_runs_with_a_traced_sqlite(traced_sqlite, tmp_path):
    await check_store(f"sqlite:///{tmp_path}/journals.db")


def test_embedded_cluster_runs_with_a_traced_sqlite(traced_sqlite):
    with Cluster(config=FAST) as cluster:
        produce(new_producer(cluster.bootstrap_servers), "orders", [b"tea"])
        assert values_of(cluster.bootstrap_servers, "orders") == [b"tea"]


@on(POSTGRES)
def test_worker_runs_without_a_home_directory(service, without_home):
    service.send([1])
    service.run()
    assert service.seen() == [1]


@pytest.mark.peer
async def test_store_runs_without_a_home_directory(postgresql, without_home):
    await check_store(postgresql.create_database())


# --- listeners --------------------------------------------------------------------------------------------------------


@on(ENGINES)
def test_first_connect_listener_runs_once_for_all_connections(service):
    engine, first, every = service.database(), [], []
    listen(engine, "first_connect", lambda *_: first.append(1))
    listen(engine, "connect", lambda *_: every.append(1))
    for number in (1, 2):
        service.send([number])
        service.run(insert, engine)
    assert len(first) == 1 < len(every)


@pytest.mark.parametrize("hosts", [1, 2])
@on(ENGINES)
def test_connect_listener_runs_before_our_first_statement(service, postgresql, kind, hosts):
    def note_last_statement(connection, _record):
        driver = getattr(connection, "driver_connection", connection)
        pid = driver.get_server_pid() if "asyncpg" in kind else driver.info.backend_pid
        earlier.extend(postgresql.execute("SELECT query FROM pg_stat_activity WHERE pid = %s", [pid])[0])

    earlier = []
    engine = service.database(at_ports(service.url, *[postgresql.port] * hosts, kind=kind))
    sql.event.listen(getattr(engine, "sync_engine", engine), "connect", note_last_statement, insert=True)
    service.send([1])
    service.run(insert, engine)
    assert set(earlier) == {""}


@on(ENGINES[1:])
def test_uncommitted_setting_of_a_connect_listener_reaches_the_handler(service):
    engine, names = service.database(), []
    listen(engine, "connect", lambda connection, _: run_on(connection, "SET application_name = 'shop'"))
    service.send([1])
    service.run(lambda _, db: names.append(scalar(db, "SHOW application_name")), engine)
    assert names == ["shop"]


@on(ENGINES[1:])
def test_async_creator_gets_only_the_arguments_of_its_engine(service, kind):
    async def create(**parameters):
        names.update(parameters)
        return await (asyncpg.connect if "asyncpg" in kind else psycopg.AsyncConnection.connect)(**parameters)

    names = set()
    engine = service.database(connect_args={"async_creator_fn": create})
    service.send([1])
    service.run(insert, engine)
    assert service.seen() == [1]
    assert names == set(engine.dialect.create_connect_args(engine.url)[1])


# --- pools ------------------------------------------------------------------------------------------------------------


def end_normally(_db):
    pass


def close_the_connection(db):
    db.close()


def lose_the_connection(db):
    db.exec_driver_sql("SELECT pg_terminate_backend(pg_backend_pid())")


def invalidate_the_connection(db):
    """SQLAlchemy does this after a cancellation."""
    db.invalidate()
    raise Retriable("the statement was cancelled")


def use_as_worker(engine, handle):
    """Open the connection of a worker, pass it to a handler, and close it."""
    with closing(database_at(engine)) as database:
        database.guard.lock_wait_ms_max = LOCK_WAIT_MS_MAX
        with suppress(Retriable), translating_errors(database, owner="shop", table="seen"), database.transaction(""):
            handle(database._connection)


ENDINGS = [end_normally, close_the_connection, invalidate_the_connection, lose_the_connection]


@pytest.mark.peer
@needs_packet_filter
@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("is_async", [False, True])
async def test_psycopg_pool_gets_its_connection_back_unchanged(postgresql, is_async, ending):
    def state():
        driver = finished(pool.getconn(timeout=30))
        finished(driver.execute("SELECT 1"))
        found = (driver.autocommit, driver.isolation_level, driver.prepare_threshold, type(driver.lock))
        options = keepalive_of(driver)
        finished(pool.putconn(driver))
        return found, options

    def check():
        finished(pool.open(wait=True))
        try:
            original = state()
            for _ in range(2):
                use_as_worker(engine, ending)
                assert state() == original
        finally:
            finished(pool.close())

    options = {"min_size": 1, "max_size": 1, "close_returns": True, "kwargs": {"autocommit": True}, "open": False}
    pool = (AsyncConnectionPool if is_async else ConnectionPool)(postgresql.url(), **options)
    if is_async:
        engine = create_async_engine("postgresql+psycopg://", poolclass=sql.NullPool, async_creator=pool.getconn)
    else:
        engine = sql.create_engine("postgresql+psycopg://", poolclass=sql.NullPool, creator=pool.getconn)
    await greenlet_spawn(check)


@pytest.mark.peer
@pytest.mark.parametrize("ending", ENDINGS)
async def test_asyncpg_pool_stays_usable(postgresql, ending):
    async with asyncpg.create_pool(postgresql.url(), min_size=1, max_size=1) as pool:
        engine = create_async_engine(
            "postgresql+asyncpg://", poolclass=sql.NullPool, async_creator=lambda: pool.acquire(timeout=30)
        )
        for _ in range(2):
            await greenlet_spawn(use_as_worker, engine, ending)
        assert await pool.fetchval("SELECT 1") == 1


@on(ENGINES[2:])
def test_lost_connection_of_an_asyncpg_pool_fails_no_input(service):
    async def acquire():
        if not pools:  # it belongs to the worker's event loop
            pools.append(await asyncpg.create_pool(service.url, min_size=0, max_size=2))
        return await pools[0].acquire()

    def handle(number, db):
        calls.append(number)
        if len(calls) == 1:
            lose_the_connection(db)
        insert(number, db)

    pools, calls = [], []
    service.send([1])
    service.run(handle, service.database(async_creator=acquire))
    assert (calls, service.seen()) == ([1, 1], [1])


@on(ENGINES[:1])
def test_worker_outlasts_a_failed_input_with_a_pool_of_the_application(service):
    with ConnectionPool(service.url, min_size=2, max_size=2, close_returns=True) as pool:
        service.send([1, 2, 3])
        service.run(insert_all_but_two, service.database(creator=pool.getconn))
        with pool.connection() as first, pool.connection() as second:
            assert scalar(first, "SELECT sum(number) FROM seen") == scalar(second, "SELECT 4")


def test_sqlite_pool_gets_its_connection_back_unchanged(tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db"
    pooling = sql.create_engine(url, connect_args={"timeout": 60}, pool_size=2, max_overflow=0)
    with pooling.connect(), pooling.connect():  # the pool now hands out two connections in turn
        pass
    with closing(database_at(sql.create_engine(url, poolclass=sql.NullPool, creator=pooling.raw_connection))) as worker:
        worker.guard.lock_wait_ms_max = LOCK_WAIT_MS_MAX
        assert not worker.has_table("seen")
        worker.close()
        with worker.transaction(""), worker.lent(), pooling.connect() as returned:
            returned.exec_driver_sql("BEGIN")  # the worker's authorizer would deny it
            assert scalar(returned, "PRAGMA busy_timeout") == 60_000
    pooling.dispose()
