"""The rules that projections and `Processor` share, for every kind of `database`."""

import logging
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from functools import partial
from itertools import count, cycle

import pytest
from sqlalchemy import event, exc
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from exactlog.eos import RecordFailedError
from exactlog.errors import ProjectionFailed
from exactlog.sql import guard
from exactlog.sql.errors import StoreAccessError
from tests.contract.sql.workers import POSTGRES, SQLITE, execute, insert, savepoint, scalar
from tests.peers.gate import skip_without_peer
from tests.peers.pgbouncer import pgbouncer
from tests.peers.postgresql import PASSWORD
from tests.support.waiting import TIMEOUT_S, wait_until

EVERY = SQLITE + POSTGRES
ENGINES = [kind for kind in EVERY if not kind.endswith("url")]
POSTGRES_ENGINES = POSTGRES[1:]
SERIALIZABLE = "default_transaction_isolation = serializable"


def on(kinds):
    cases = [pytest.param(kind, marks=[pytest.mark.peer] if kind in POSTGRES else []) for kind in kinds]
    return pytest.mark.parametrize("kind", cases)


@pytest.fixture
def warnings(caplog):
    def logged(text=""):
        records = [each for each in caplog.records if each.levelno >= logging.WARNING]
        return [each.getMessage() for each in records if each.name.startswith("exactlog") and text in each.getMessage()]

    return logged


@pytest.fixture
def short_waits(monkeypatch):
    monkeypatch.setattr(guard, "LOCK_WAIT_MS_MAX", 300)


def let_through(work, _db):
    work()


def catch(work, db):
    with suppress(Exception), savepoint(db):
        work()


def wrap(work, _db):
    try:
        work()
    except Exception:  # noqa: BLE001
        raise ValueError("cannot bill") from None


def add_cent(db):
    execute(db, f"UPDATE total SET cents = {scalar(db, 'SELECT cents FROM total') + 1}")


# --- isolation --------------------------------------------------------------------------------------------------------


@on(POSTGRES)
def test_handler_keeps_the_level_of_the_server(service):
    levels = set()
    service.set_default(SERIALIZABLE)
    service.send([1])
    service.run(lambda _, db: levels.add(scalar(db, "SHOW transaction_isolation")))
    assert levels == {"serializable"}


@on(POSTGRES_ENGINES)
@pytest.mark.parametrize("level", ["REPEATABLE READ", "SERIALIZABLE", "AUTOCOMMIT"])
def test_handler_keeps_the_level_and_the_begin_listener_of_the_engine(service, level):
    found = set()
    engine = service.database(isolation_level=level)
    set_tenant = partial(execute, statement="SELECT set_config('app.tenant', 'a', true)")
    event.listen(getattr(engine, "sync_engine", engine), "begin", set_tenant)
    service.send([1])

    service.run(
        lambda _, db: found.add((scalar(db, "SHOW transaction_isolation"), scalar(db, "SHOW app.tenant"))), engine
    )

    assert found == {("read committed" if level == "AUTOCOMMIT" else level.lower(), "a")}


@on(POSTGRES)
def test_handler_may_set_the_role_and_the_search_path_of_a_tenant(service):
    def handle(number, db):
        execute(db, "SET LOCAL search_path = tenant")
        insert(number, db)
        execute(db, "SET LOCAL ROLE pg_monitor")

    service.query("CREATE SCHEMA tenant; CREATE TABLE tenant.seen (number int)")
    for number in (1, 2):
        service.send([number])
        service.run(handle)
    assert service.query("SELECT number FROM tenant.seen ORDER BY 1") == [1, 2]


def run_three_workers(service, handle, url=None):
    """Send numbers until each worker has handled several, and return how many were sent."""
    handled = [set(), set(), set()]

    def handle_as(worker, number, db):
        handle(db)
        handled[worker].add(number)

    def send_more():
        for _ in range(6):
            key = next(keys)
            service.send([2 * key, 2 * key + 1], key)
        service.wait_for(range(2 * key + 2))
        return min(map(len, handled)) >= 10

    keys = count()
    for worker in range(3):
        service.start(partial(handle_as, worker), service.database(url))
    wait_until(send_more)
    return 2 * next(keys)


def number_a_row(db):
    """Read some rows and write another one. With an outdated snapshot, the key is a duplicate."""
    number = scalar(db, "SELECT count(*) FROM seen")
    time.sleep(0.005)
    insert(number, db)


@pytest.mark.slow
@on(EVERY)
def test_three_workers_give_the_result_of_one_and_repeat_no_call(service, kind):
    calls = []
    if kind in POSTGRES:
        service.set_default("default_transaction_isolation = 'repeatable read'")
    assert run_three_workers(service, lambda db: (calls.append(1), number_a_row(db))) == len(calls)


@on(POSTGRES[:2])
def test_strict_workers_take_turns_behind_pgbouncer(service, postgresql, tmp_path):
    service.set_default(SERIALIZABLE)
    with skip_without_peer(), pgbouncer(postgresql, service.engine.url.database, tmp_path) as url, service:
        sent = run_three_workers(service, number_a_row, url)
    assert service.seen() == list(range(sent))


@on(POSTGRES)
def test_three_strict_workers_advance_beside_a_busy_writer_and_lose_no_update(service):
    def serve():
        with service.engine.connect() as db:
            while not is_done.wait(next(pauses_s)):
                with suppress(exc.OperationalError):
                    with db.begin():
                        add_cent(db)
                    requests.append(1)

    is_done = threading.Event()
    pauses_s = cycle([0.01, 0.01, 0.02, 0.15])  # even on a slow machine, one call fits between some two requests
    requests = []
    service.set_default(SERIALIZABLE)
    with ThreadPoolExecutor(1) as thread:
        serving = thread.submit(serve)
        try:
            sent = run_three_workers(service, lambda db: (number_a_row(db), add_cent(db)))
        finally:
            is_done.set()
    serving.result()
    assert service.query("SELECT cents FROM total") == [sent + len(requests)]


@on(POSTGRES)
@pytest.mark.parametrize("habit", [let_through, catch, wrap])
def test_serialization_failure_halves_the_batch_and_blames_nothing(service, habit, warnings):
    def handle(number, db):
        insert(number, db)
        batches.append(scalar(db, "SELECT txid_current()"))
        if batches.count(batches[-1]) > 2 or len(batches) == 1:
            service.query(f"UPDATE accounts SET cents = cents WHERE id = {number}")
        habit(partial(execute, db, f"UPDATE accounts SET cents = cents + 1 WHERE id = {number}"), db)

    batches = []
    service.query("CREATE TABLE accounts AS SELECT generate_series(0, 7) AS id, 0 AS cents")
    service.set_default(SERIALIZABLE)
    service.send(range(8))
    service.run(handle)

    assert service.query("SELECT cents FROM accounts") == [1] * 8
    assert warnings() == []


@on(POSTGRES[:1])
def test_serializable_groups_do_not_conflict_over_their_positions(service):
    def handle(number, _):
        calls.append(number)
        if len(calls) <= 2:
            both_are_open.wait(TIMEOUT_S)

    calls = []
    both_are_open = threading.Barrier(2)
    names = [f"{service.name}-a", f"{service.name}-b"]
    service.set_default(SERIALIZABLE)
    for name in names:
        service.run(handle, name=name)
    service.query("ANALYZE exactlog_projections")  # the planner then scans the whole table
    service.send([1])
    for worker in [service.start(handle, name=name, follow=False) for name in names]:
        worker.join()
    assert calls == [1, 1]


# --- logins and outages -----------------------------------------------------------------------------------------------


@on(POSTGRES)
@pytest.mark.parametrize("wrong", [PASSWORD, "test_"], ids=["password", "database"])
def test_rejected_login_stops_the_worker(service, wrong):
    with pytest.raises(StoreAccessError) as caught:
        service.start(database=service.database(service.url.replace(wrong, f"{wrong}x"))).join()
    assert PASSWORD not in str(caught.value)


@on(POSTGRES)
def test_worker_that_starts_in_an_outage_waits(service, postgresql, warnings):
    service.send([1])
    postgresql.stop()
    try:
        service.start()
        wait_until(lambda: warnings("wait"))
    finally:
        postgresql.start()
    service.wait_for([1])


@on(POSTGRES)
@pytest.mark.parametrize("habit", [catch, wrap])
def test_lost_connection_blames_nothing(service, habit):
    def handle(number, db):
        if not ended:
            ended.append(service.query(f"SELECT pg_terminate_backend({scalar(db, 'SELECT pg_backend_pid()')}, 10000)"))
        habit(partial(insert, number, db), db)

    ended = []
    service.send([1])
    service.run(handle)
    assert service.seen() == [1]


# --- locks ------------------------------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.usefixtures("short_waits")
@on(EVERY)
def test_wait_for_a_lock_is_reported_and_stop_ends_it(service, kind, warnings):
    is_sqlite = kind in SQLITE
    worker = service.start(database=service.database(connect_args={"timeout": 600} if is_sqlite else {}))
    service.send([1])
    service.wait_for([1])
    with service.holding("BEGIN IMMEDIATE" if is_sqlite else "LOCK seen"):
        service.send([2])
        wait_until(lambda: "lock" in worker.waiting_for() and warnings("lock"))
        worker.stop()
        worker.join()
    service.run()
    assert service.seen() == [1, 2]


@pytest.mark.usefixtures("short_waits")
@on(POSTGRES)
def test_wait_for_the_table_of_positions_is_logged_and_stop_ends_it(service, warnings):
    service.run()
    with service.holding("LOCK exactlog_projections"):
        worker = service.start()
        wait_until(lambda: warnings("lock"))
        worker.stop()
        worker.join()


@pytest.mark.usefixtures("short_waits")
@on(POSTGRES)
@pytest.mark.parametrize("habit", [catch, wrap])
def test_our_lock_timeout_repeats_the_batch_and_blames_nothing(service, habit):
    service.run()
    service.send([1, 2])
    with service.holding("LOCK seen"):
        worker = service.start(lambda number, db: habit(partial(insert, number, db), db))
        wait_until(lambda: "lock" in worker.waiting_for())
    service.wait_for([1, 2])
    wait_until(lambda: not worker.waiting_for())


@pytest.mark.usefixtures("short_waits")
@on(POSTGRES)
def test_worker_waits_for_the_lock_of_earlier_releases_and_reports_it(service):
    service.run()
    [name] = service.query("SELECT DISTINCT name FROM exactlog_projections")
    service.send([1])
    with service.holding(f"SELECT pg_advisory_xact_lock_shared({0x65786C70}, {zlib.crc32(name.encode()) >> 1})"):
        stopped = service.start()
        wait_until(lambda: "another worker" in stopped.waiting_for())
        stopped.stop()
        stopped.join()
        worker = service.start(follow=False)
        wait_until(lambda: "another worker" in worker.waiting_for())
    worker.join()
    assert service.seen() == [1]


@on(POSTGRES)
@pytest.mark.parametrize("statement", ["LOCK total NOWAIT", "LOCK total"])
def test_handler_may_catch_its_own_lock_timeout(service, statement):
    def handle(number, db):
        catch(partial(execute, db, statement), db)
        insert(number, db)

    service.run()
    service.set_default("lock_timeout = 50")
    service.send([1])
    with service.holding("LOCK total"):
        service.run(handle)
    assert service.seen() == [1]


@on(SQLITE[1:])
@pytest.mark.sample(1)
def test_batch_has_the_write_lock_although_a_listener_began_it(service):
    def handle(number, db):
        with pytest.raises(exc.OperationalError, match="locked"), service.engine.connect() as other:  # noqa: PT012
            execute(other, "PRAGMA busy_timeout = 0")
            execute(other, "BEGIN IMMEDIATE")
        insert(number, db)

    engine = service.database()
    event.listen(getattr(engine, "sync_engine", engine), "begin", partial(execute, statement="BEGIN"))
    service.send([1])
    service.run(handle, engine)
    assert service.seen() == [1]


# --- ended transactions -----------------------------------------------------------------------------------------------


@on(EVERY)
@pytest.mark.parametrize("ending", ["error", pytest.param("commit", marks=pytest.mark.slow)])
def test_writes_after_the_end_of_the_transaction_are_not_committed(service, kind, ending):
    def handle(number, db):
        insert(number, db)
        if number == 2:
            for statement in ["COMMIT"] if ending == "commit" else failing:
                with suppress(Exception):
                    execute(db, statement)
        for statement in (
            "UPDATE total SET cents = cents + 1",
            "WITH a AS (SELECT 1) UPDATE total SET cents = cents + 1",
        ):
            with suppress(Exception):
                execute(db, statement)  # the driver has cached it since the first number
        assert ending == "error" or number != 2  # SQLite denies a COMMIT, and its transaction continues

    failing = ["INSERT OR ROLLBACK INTO seen VALUES (2)"] if kind in SQLITE else ["SELECT 1 / 0", "ROLLBACK"]
    service.send([1, 2, 3])
    service.run(handle)

    assert (service.seen(), service.query("SELECT cents FROM total")) == ([1, 3], [4])


class Base(DeclarativeBase):
    pass


class Seen(Base):
    __tablename__ = "seen"
    number: Mapped[int] = mapped_column(primary_key=True)


@on(ENGINES)
@pytest.mark.sample(1)
@pytest.mark.parametrize("continues", [False, True])
def test_rollback_of_a_session_fails_its_input_and_names_the_remedy(service, continues):
    def handle(number, db):
        with Session(db) as session:
            session.get(Seen, number)
            session.rollback()
            if continues:
                session.add(Seen(number=number))
                session.commit()

    service.send([1])
    with pytest.raises((ProjectionFailed, RecordFailedError), match=r"session\.begin_nested"):
        service.run(handle, skips=False)
    assert service.seen() == []


# --- habits that cause a warning --------------------------------------------------------------------------------------


def only_flush(number, db, *, is_nested=False):
    with Session(db) as session, session.begin_nested() if is_nested else nullcontext():
        session.add(Seen(number=number))
        session.flush()


def read_elsewhere(number, db):
    with db.engine.connect() as other:
        scalar(other, "SELECT cents FROM total")
    insert(number, db)


@on(ENGINES)
@pytest.mark.sample(3)
@pytest.mark.parametrize(
    ("handle", "text"),
    [(only_flush, "flushed"), (partial(only_flush, is_nested=True), "flushed"), (read_elsewhere, "reads")],
    ids=["flush", "savepoint", "read"],
)
def test_habit_gets_one_warning_in_each_run_and_keeps_its_rows(service, handle, text, warnings):
    engine = service.database()
    for run in range(2):
        for number in range(3 * run, 3 * run + 3):
            service.send([number], key=number)
        service.run(handle, engine)
        assert len(warnings(text)) == run + 1
    assert service.seen() == list(range(6))


@on(["sqlite-engine", "postgresql-engine"])
@pytest.mark.sample(1)
def test_careful_handler_and_other_threads_cause_no_warning(service, warnings):
    def handle(number, db):
        requests.submit(service.seen).result()
        with Session(db) as session, suppress(ValueError), session.begin_nested():
            session.add(Seen(number=9))
            session.flush()
            raise ValueError
        with Session(db) as session:
            session.add(Seen(number=number))
            session.flush()
            assert number != 2
            session.commit()

    service.send([1, 2, 3])
    with ThreadPoolExecutor(1) as requests:
        requests.submit(service.seen).result()
        service.run(handle, service.engine)
    assert service.seen() == [1, 3]
    assert warnings("flushed") == warnings("reads") == []


@on(["sqlite-url", "postgresql-async-asyncpg"])
@pytest.mark.parametrize("service", ["processor"], indirect=True)
def test_new_group_beside_the_positions_of_another_gets_one_warning(service, warnings):
    service.send([1])
    for name in (service.name, f"{service.name}-renamed", f"{service.name}-renamed"):
        service.run(lambda _, db: add_cent(db), name=name)

    [warning] = warnings("is new")
    assert f"{service.name}-renamed" in warning
    assert service.query("SELECT cents FROM total") == [2]


@on(["sqlite-url"])
@pytest.mark.sample(1)
def test_option_in_a_sqlite_url_warns_and_stays_part_of_the_file_name(service, tmp_path, warnings):
    service.run(database=f"{service.url}?timeout=3")

    assert len(warnings("no options")) == 1
    assert (tmp_path / "shop.db?timeout=3").exists()
