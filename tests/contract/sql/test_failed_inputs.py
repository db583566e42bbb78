"""An SQL error that one input causes fails only that input, and an error that would fail them all stops the worker."""

import asyncio
import time
from functools import partial

import pytest
from sqlalchemy.ext.asyncio import AsyncConnection
from sqlalchemy.util import await_only

from exactlog.sql import postgres_rules
from exactlog.sql.errors import StoreAccessError
from tests.contract.sql.test_sql_rules import EVERY, catch, let_through, on, wrap
from tests.contract.sql.workers import POSTGRES, execute, insert, scalar
from tests.support.waiting import TIMEOUT_S, wait_until

ASYNCPG = "postgresql-async-asyncpg"
AS_CLERK = "SET LOCAL ROLE pg_monitor"  # a role that every server has, and that owns no table
IDLE_S = 2


@pytest.fixture
def short_idle_limit(monkeypatch):
    monkeypatch.setattr(postgres_rules, "IDLE_MS_MAX", IDLE_S * 1_000)


def assert_fails_alone(service, mistake, database=None):
    def handle(number, db):
        insert(number, db)
        if number == 2:
            mistake(db)

    for number in (1, 2, 3):
        service.send([number], key=3 * number)  # a projection also sets aside the later events of the same key
    service.run(handle, database)
    assert service.seen() == [1, 3]


def add_trigger(service, body, timing="NOT DEFERRABLE"):
    service.query(f"CREATE FUNCTION audit() RETURNS trigger AS 'BEGIN {body}; RETURN NULL; END' LANGUAGE plpgsql")
    service.query(f"CREATE CONSTRAINT TRIGGER a AFTER INSERT ON total {timing} FOR EACH ROW EXECUTE FUNCTION audit()")


def add_debt(db):
    execute(db, AS_CLERK)
    execute(db, "INSERT INTO total VALUES (-1)")


@on(POSTGRES)
@pytest.mark.parametrize("rule", ["policy", "trigger"])
def test_row_that_a_rule_forbids_fails_its_input(service, rule):
    service.query("GRANT ALL ON total TO PUBLIC")
    if rule == "policy":
        service.query("ALTER TABLE total ENABLE ROW LEVEL SECURITY; CREATE POLICY credit ON total USING (cents >= 0)")
    else:
        add_trigger(service, "RAISE insufficient_privilege")
    assert_fails_alone(service, add_debt)


@on(POSTGRES)
@pytest.mark.parametrize("timing", ["NOT DEFERRABLE", "INITIALLY DEFERRED"])
def test_missing_privilege_stops_the_worker(service, timing):
    service.query("GRANT ALL ON total TO PUBLIC")
    add_trigger(service, "DELETE FROM seen", timing)
    service.send([1])

    with pytest.raises(StoreAccessError):
        service.run(lambda _, db: add_debt(db))

    service.run()
    assert service.seen() == [1]


@on(POSTGRES)
def test_statement_with_more_parameters_than_the_driver_can_send_fails_its_input(service, kind):
    def look_up(db):
        marks = [f"${number}" if kind == ASYNCPG else "%s" for number in numbers]
        getattr(db, "exec_driver_sql", db.execute)(f"SELECT 1 IN ({', '.join(marks)})", numbers)

    numbers = tuple(range(1, 2**16 + 1))
    assert_fails_alone(service, look_up)


@on(EVERY)
@pytest.mark.sample(1)
def test_statement_with_a_nul_fails_its_input(service):
    assert_fails_alone(service, partial(execute, statement="SELECT 'a\0b'"))


@on([kind for kind in EVERY if "async" in kind])
@pytest.mark.sample(1)
def test_statement_that_the_handler_cancels_fails_its_input(service, kind):
    async def give_up(db):
        async with asyncio.timeout(timeout_s):
            await AsyncConnection(engine, db).exec_driver_sql(statement)

    statement, timeout_s = (f"SELECT pg_sleep({TIMEOUT_S})", 0.2) if kind in POSTGRES else ("SELECT 1", 0)
    engine = service.database()
    assert_fails_alone(service, lambda db: await_only(give_up(db)), engine)


@on([ASYNCPG])
def test_statement_that_exceeds_the_timeout_of_the_driver_fails_its_input(service):
    engine = service.database(connect_args={"command_timeout": 3})
    assert_fails_alone(service, partial(execute, statement=f"SELECT pg_sleep({TIMEOUT_S})"), engine)


def decline(_work, _db):
    raise ValueError("declined")


@on(POSTGRES)
@pytest.mark.usefixtures("short_idle_limit")
@pytest.mark.parametrize("habit", [let_through, catch, wrap, decline])
def test_handler_that_outlasts_the_idle_limit_fails_its_input(service, kind, habit):
    def dawdle(db):
        session = f"SELECT 1 FROM pg_stat_activity WHERE pid = {scalar(db, 'SELECT pg_backend_pid()')}"
        pause(IDLE_S)
        wait_until(lambda: not service.query(session))
        pause(0.05)  # an async driver then sees the closed connection
        habit(partial(execute, db, "SELECT 1"), db)

    pause = (lambda seconds: await_only(asyncio.sleep(seconds))) if "async" in kind else time.sleep
    assert_fails_alone(service, dawdle)


@on([ASYNCPG])
@pytest.mark.usefixtures("short_idle_limit")
def test_connection_that_is_lost_in_a_long_statement_blames_nothing(service):
    def handle(number, db):
        calls.append(number)
        if len(calls) == 1:
            execute(db, f"SELECT pg_sleep({IDLE_S + 0.1}), pg_terminate_backend(pg_backend_pid()), pg_sleep(1)")
        insert(number, db)

    calls = []
    service.send([1])
    service.run(handle)
    assert service.seen() == [1]
