"""A failure that the input has not caused repeats the batch, and an ended transaction commits nothing."""

import sqlite3
from contextlib import closing, suppress
from functools import partial

import pytest

from exactlog.errors import UnavailableError
from tests.contract.sql.test_failed_inputs import assert_fails_alone
from tests.contract.sql.test_sql_rules import SERIALIZABLE, on, wrap
from tests.contract.sql.workers import execute, insert


def assert_is_repeated(service, interrupt):
    def handle(number, db):
        calls.append(number)
        insert(number, db)
        if len(calls) == 1:
            interrupt(service, db)

    calls = []
    service.send([1])
    service.run(handle)
    assert (calls, service.seen()) == ([1, 1], [1])


def lose_broker(_service, _db):
    raise UnavailableError("the broker is down")


def fill_disk(_service, db):
    execute(db, "PRAGMA max_page_count = 100")
    execute(db, "INSERT INTO total VALUES (zeroblob(1000000))")


def write_elsewhere(service, _db):
    with closing(sqlite3.connect(service.engine.url.database, timeout=0)) as other:
        other.execute("DELETE FROM total")


def conflict_on_a_raw_cursor(service, db):
    service.query("UPDATE total SET cents = 1")
    with db.connection.cursor() as cursor:
        wrap(partial(cursor.execute, "UPDATE total SET cents = 2"), db)


@on(["sqlite-url"])
def test_full_disk_blames_nothing(service):
    assert_is_repeated(service, fill_disk)


@on(["sqlite-url"])
@pytest.mark.parametrize("service", ["projection"], indirect=True)
def test_unavailable_broker_in_a_handler_blames_nothing(service):
    assert_is_repeated(service, lose_broker)


@on(["sqlite-url"])
@pytest.mark.parametrize("service", ["projection"], indirect=True)
def test_handler_that_waits_for_its_own_batch_is_not_reported_as_another_transaction(service, caplog):
    assert_is_repeated(service, write_elsewhere)
    assert "locked" in caplog.text
    assert "another transaction" not in caplog.text


@on(["postgresql-engine"])
def test_wrapped_conflict_on_the_cursor_of_the_driver_blames_nothing(service):
    service.set_default(SERIALIZABLE)
    assert_is_repeated(service, conflict_on_a_raw_cursor)


@on(["sqlite-url"])
def test_executemany_after_the_end_of_the_transaction_commits_nothing(service):
    def continue_after_a_rollback(db):
        add_cents = partial(db.executemany, "UPDATE total SET cents = cents + ?", [(1,)])
        add_cents()  # SQLite does not authorize a cached statement again.
        with suppress(sqlite3.IntegrityError):
            execute(db, "INSERT OR ROLLBACK INTO seen VALUES (2)")
        add_cents()

    assert_fails_alone(service, continue_after_a_rollback)
    assert service.query("SELECT cents FROM total") == [0]


@on(["postgresql-engine"])
@pytest.mark.parametrize("service", ["processor"], indirect=True)
def test_write_through_another_connection_fails_its_record_before_it_commits(service):
    assert_fails_alone(service, lambda _: service.query("UPDATE total SET cents = 1"), service.engine)
    assert service.query("SELECT cents FROM total") == [0]
