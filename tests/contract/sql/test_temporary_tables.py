"""The `ON COMMIT` of a handler's temporary table applies between its calls."""

import pytest

from exactlog.eos.processing import serial_dispatch
from exactlog.journal.projections import partition_worker
from tests.contract.sql.test_sql_rules import on
from tests.contract.sql.workers import POSTGRES, ProcessorService, execute, insert, scalar

NUMBERS = [0, 1, 2, 3, 4]
EMPTIED = "IF NOT EXISTS staged (number int) ON COMMIT DELETE ROWS"


@pytest.fixture(autouse=True)
def one_batch(monkeypatch):
    monkeypatch.setattr(serial_dispatch, "BATCH_DURATION_S_MAX", 60)
    monkeypatch.setattr(partition_worker, "_BATCH_S", 60)


def merge(number, db, table=EMPTIED):
    execute(db, f"CREATE TEMP TABLE {table}")
    execute(db, f"INSERT INTO staged VALUES ({number})")
    execute(db, "INSERT INTO total TABLE staged")


def assert_each_once(service):
    assert service.seen() == NUMBERS
    assert service.query("SELECT cents FROM total ORDER BY cents") == [0, *NUMBERS]


@on(POSTGRES)
@pytest.mark.parametrize("table", [EMPTIED, "staged (number int) ON COMMIT DROP"], ids=["emptied", "dropped"])
@pytest.mark.parametrize("first", [0, 2])
def test_temporary_table_has_only_the_rows_of_its_input(service, table, first):
    calls = []
    if first and table != EMPTIED:
        service.attempts = 2  # a projection notices a table that begins within a batch only when it retries the event

    def handle(number, db):
        calls.append(number)
        insert(number, db)
        if number >= first:
            merge(number, db, table)
        else:
            execute(db, f"INSERT INTO total VALUES ({number})")

    service.send(NUMBERS)
    service.run(handle)

    assert_each_once(service)
    assert first or calls == NUMBERS


@on(["postgresql-url"])
def test_inputs_share_a_commit_if_their_temporary_table_keeps_its_rows(service):
    def handle(_number, db):
        execute(db, "CREATE TEMP TABLE IF NOT EXISTS rates AS SELECT 1 AS rate")
        execute(db, "INSERT INTO total SELECT txid_current() FROM rates")

    service.send(NUMBERS)
    service.run(handle)

    sizes = [1, 1, 3] if isinstance(service, ProcessorService) else [1, 4]  # a processor's first batch has one record
    assert service.query("SELECT count(*) FROM total WHERE cents > 0 GROUP BY cents ORDER BY cents") == sizes


@on(["postgresql-url"])
def test_handler_may_take_a_role_that_cannot_read_its_temporary_table(service):
    def handle(number, db):
        execute(db, "RESET ROLE")
        insert(number, db)
        merge(number, db)
        execute(db, "SET LOCAL ROLE pg_monitor")

    service.send(NUMBERS)
    service.run(handle)

    assert_each_once(service)


@on(["postgresql-url"])
@pytest.mark.parametrize("is_analyzed", [False, True])
def test_check_for_temporary_tables_reads_no_catalog_rows_of_other_tables(service, is_analyzed):
    def handle(number, db):
        execute(db, "CREATE TEMP TABLE IF NOT EXISTS rates AS SELECT 1 AS rate")
        rows_read[number] = scalar(db, f"SELECT {' + '.join(counters)}")

    rows_read = {}
    counters = [
        f"pg_stat_get_xact_tuples_returned('{name}'::regclass)"
        for name in ("pg_class", "pg_class_relname_nsp_index", "pg_depend", "pg_depend_reference_index")
    ]
    service.query("; ".join(f"CREATE TABLE other_{number} ()" for number in range(300)))
    if is_analyzed:
        service.query("ANALYZE pg_class, pg_depend")
    service.send(NUMBERS)
    service.run(handle)

    assert rows_read[4] - rows_read[3] < 50
