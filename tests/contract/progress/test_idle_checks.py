"""An idle processor's repeated check of its database reports an outage, and nothing else."""
# ruff: noqa: F401, F811  the fixtures are imported

import sqlite3
from contextlib import closing

import pytest

from exactlog.eos.processing.positions import database_check
from exactlog.eos.processing.sql.progress import SqlProgress
from tests.contract.sql.conftest import broker
from tests.contract.sql.test_sql_rules import on
from tests.contract.sql.workers import POSTGRES, SQLITE, ProcessorService
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture
def checks(monkeypatch):
    """Shorten the interval, and return a list that gets an entry for each successful read."""
    reads = []
    read_all = SqlProgress.read_all

    def counted(self, **options):
        reads.append(read_all(self, **options))
        return reads[-1]

    monkeypatch.setattr(database_check, "INTERVAL_S", 0.1)
    monkeypatch.setattr(SqlProgress, "read_all", counted)
    return reads


def wait_for_checks(checks, worker):
    goal = len(checks) + 3
    wait_until(lambda: len(checks) >= goal or worker.waiting_for())


def idle_worker(service):
    service.send([1])
    service.run()  # the next run has no position to write
    worker = service.start()
    service.broker.wait_for_assignment(service.name, 1)
    return worker


@on(SQLITE)
def test_check_does_not_wait_for_the_write_lock_of_sqlite(broker, kind, tmp_path, checks):
    with ProcessorService(broker, kind, f"sqlite:///{tmp_path}/shop.db") as service:
        worker = idle_worker(service)
        wait_for_checks(checks, worker)
        with closing(sqlite3.connect(tmp_path / "shop.db")) as application:
            application.execute("BEGIN IMMEDIATE")
            wait_for_checks(checks, worker)
            assert not worker.waiting_for()


@on(POSTGRES)
def test_check_replaces_a_closed_connection_in_silence_and_reports_an_outage(broker, postgresql, kind, checks, caplog):
    with ProcessorService(broker, kind, postgresql.create_database()) as service:
        name = service.engine.url.database
        terminate = "SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE datname = %s"
        worker = idle_worker(service)
        for _ in range(2):
            wait_for_checks(checks, worker)
            assert postgresql.execute(terminate, [name])
        wait_for_checks(checks, worker)
        assert [each.getMessage() for each in caplog.records if each.name.startswith("exactlog.eos")] == []

        postgresql.execute(f"ALTER DATABASE {name} SET default_transaction_read_only = on")
        postgresql.execute(terminate, [name])
        wait_until(lambda: "read-only" in worker.waiting_for())
