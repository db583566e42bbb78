"""The code of the WAL, event journal and projection guides gives a serial run's result under concurrency and kills."""

import itertools
import os
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from exactlog.journal import Journals
from exactlog.testing import Broker
from tests.support.guide_programs import ACCOUNTS, TRANSFERS
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


class Worker(subprocess.Popen):
    def __init__(self, output, arguments):
        self.output = output
        environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
        with output.open("wb") as file:
            command = [sys.executable, "-m", "tests.support.guide_programs", *map(str, arguments)]
            super().__init__(command, stdout=file, cwd=output.parent, env=environment)

    def lines(self):
        return self.output.read_bytes().split(b"\n")[:-1]

    def kill_after(self, count):
        wait_until(lambda: self.poll() is not None or len(self.lines()) >= count, timeout_s=300)
        self.kill()
        assert self.wait() <= 0


@pytest.fixture
def start(tmp_path):
    def run(*arguments):
        worker = stack.enter_context(Worker(tmp_path / f"{next(numbers)}.out", arguments))
        stack.callback(worker.kill)
        return worker

    numbers = itertools.count()
    with ExitStack() as stack:
        yield run


@pytest.fixture
def url():
    with Broker(config={"group.initial.rebalance.delay.ms": 0}) as broker:
        broker.create_topic("accounts", partitions=6, config={"retention.ms": "-1"})
        yield f"kafka://{broker.bootstrap_servers}"


@pytest.mark.parametrize("kills", [pytest.param(2, marks=pytest.mark.quick), 10])
def test_wal_engine_with_16_threads_keeps_each_acknowledged_entry_once(start, tmp_path, kills):
    acknowledged = set()
    for run in range(kills):
        worker = start("wal", run, 16)
        worker.kill_after(150)
        acknowledged.update(worker.lines())
    assert start("wal", "last", 0).wait() == 0

    with closing(sqlite3.connect(tmp_path / "flushed.db")) as files:
        rows = dict(files.execute("SELECT sequence, payload FROM cpu"))
    assert acknowledged <= set(rows.values())
    assert len(set(rows.values())) == len(rows) == max(rows)


def test_three_workers_that_repeat_the_same_transfers_move_each_amount_once(url, start):
    expected = [[10_000] for _ in range(ACCOUNTS)]
    for payer, payee, cents in TRANSFERS:
        expected[payer].append(-cents)
        expected[payee].append(cents)
    with Journals.open_sync(url) as journals:
        accounts = [journals["accounts", number] for number in range(ACCOUNTS)]
        for account in accounts:
            account.append([{"type": "Moved", "cents": 10_000}])
        workers = [start("journal", url) for _ in range(3)]
        for number in range(3):
            workers[number].kill_after(10 * (number + 1))
            workers[number] = start("journal", url)
        assert [worker.wait() for worker in workers] == [0, 0, 0]
        found = [sorted(record.event["cents"] for record in account.read()) for account in accounts]
    assert found == list(map(sorted, expected))


@pytest.mark.peer
def test_three_projection_workers_count_each_event_in_a_shared_row(url, postgresql, start):
    def deposit():
        with journals.transaction() as transaction:
            written.extend(transaction.append(journals["accounts", each], [{"cents": 1}]) for each in range(24))
        return all(worker.lines() for worker in workers)

    database = postgresql.create_database()
    postgresql.execute("CREATE TABLE balances (account text PRIMARY KEY, cents int)", url=database)
    arguments = ("projection", url, database.replace("postgresql:", "postgresql+psycopg:"))
    workers = [start(*arguments) for _ in range(3)]
    written = []
    with Journals.open_sync(url) as journals:
        view = journals.projection("balances", "accounts", print, database=database)

        def deposit_and_wait():
            have_all_worked = deposit()
            for each in written[-24:]:
                view.wait_for(each.appended, timeout_s=300)
            return have_all_worked

        wait_until(deposit_and_wait, timeout_s=300)
        handled = len(workers[0].lines())
        for _ in range(10):
            deposit()
        workers[0].kill_after(handled + 1)
        workers[0] = start(*arguments)
        wait_until(deposit_and_wait, timeout_s=300)
    assert postgresql.execute("SELECT cents FROM balances", url=database) == [(len(written),)]
