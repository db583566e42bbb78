"""psycopg waits in Python, so a signal handler can raise between any statement of a processor and its result."""

from itertools import count

import psycopg
import pytest
from sqlalchemy import NullPool, create_engine

from tests.contract.interruptions.blocking_handles import PlainProcessor
from tests.support.waiting import wait_until

pytestmark = pytest.mark.peer

SESSIONS = "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend'"


class TimeLimitError(Exception):
    pass


@pytest.mark.parametrize("kind", ["url", "engine"])
def test_time_limit_in_any_statement_doubles_no_row_and_keeps_no_lock(broker, postgresql, tmp_path, monkeypatch, kind):
    url = postgresql.create_database()
    engine = create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool)
    real_wait, errors, waits_left = psycopg.waiting.wait, [], -1

    class Row(PlainProcessor):
        def _options(self):
            return {"database": url if kind == "url" else engine}

        def _handle(self, record, transaction):
            if record.value() is not None:
                execute = transaction.db.execute if kind == "url" else transaction.db.exec_driver_sql
                execute(f"INSERT INTO numbers VALUES ({int(record.value())})")
            super()._handle(record, transaction)

    def wait(request, *arguments, **options):
        nonlocal waits_left
        waits_left -= 1
        if waits_left != 0:
            return real_wait(request, *arguments, **options)
        next(request, None)  # sends it
        raise TimeLimitError

    monkeypatch.setattr(psycopg.waiting, "wait", wait)
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE numbers (number int)")
        row = Row(broker.bootstrap_servers, tmp_path)
        row.open()
        row.write(0)
        for number in count(1):
            waits_left = number
            try:
                row.write(number)
            except TimeLimitError as error:
                errors.append(error)  # its traceback refers to the connection
            if waits_left > 0:
                break
            wait_until(lambda: len(db.execute(SESSIONS).fetchall()) == 1)
            row.handle.run(follow=False)
        monkeypatch.undo()
        rows = [each for (each,) in db.execute("SELECT number FROM numbers ORDER BY 1")]

    assert errors
    assert rows == row.stored() == list(range(number + 1))
