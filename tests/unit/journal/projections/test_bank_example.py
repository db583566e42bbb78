"""`examples/bank.py`: its view equals a fold of the log after its workers and its broker were killed."""

import asyncio
import json
import signal
import sqlite3
import subprocess
import sys
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from demo.served_broker import ServedBroker
from exactlog.client import connect
from exactlog.journal import Journals
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).parents[4] / "examples" / "bank.py"


def fold(url):
    """Compute the table from the stored events, without the example's classes, its upcaster or its store."""
    rows = []
    with Journals.open_sync(url) as journals:
        for account in journals.ids("accounts"):
            opened, *changes = (record.event for record in journals["accounts", account].read())
            signs = {"Deposited": 1, "Withdrawn": -1}
            cents = sum(signs[each["type"]] * (each.get("cents") or each["euros"] * 100) for each in changes)
            rows.append((account, opened["name"], cents))
    return sorted(rows)


async def create_topic(url):
    async with connect(url) as client:
        await client.create_topic("accounts", partition_count=4, configs={"retention.ms": "-1"})


@pytest.mark.timeout(300)
def test_view_equals_a_fold_of_the_log_after_kills_and_an_erasure(tmp_path):
    def start(*arguments):
        command = [sys.executable, PROGRAM, broker.address, tmp_path / "bank", *arguments]
        process = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
        stack.callback(process.kill)
        return process

    def run(*arguments):
        process = start(*arguments)
        output = process.communicate()[0]
        assert process.returncode == 0
        return output.split()

    def query(statement):
        with closing(sqlite3.connect(tmp_path / "bank" / "view.db", timeout=60)) as db:
            return db.execute(statement).fetchall() if db.execute("SELECT * FROM sqlite_master").fetchall()[2:] else []

    def applied():
        values = query("SELECT value FROM exactlog_projections WHERE key LIKE 'position/%'")
        return sum(json.loads(value)["position"]["offset"] for (value,) in values)

    def wait_for_progress():
        before = applied()
        wait_until(lambda: applied() > before + 20, timeout_s=120)

    with ExitStack() as stack:
        broker = stack.enter_context(ServedBroker(tmp_path / "log", log=tmp_path / "broker.log"))
        url = f"kafka://{broker.address}"
        asyncio.run(create_topic(url))
        erased, *_ = run("open", "Forget Me", *(f"customer {number}" for number in range(11)))
        workers, transfers = [start("worker"), start("worker")], start("transfer", "1000000")
        wait_for_progress()
        broker.kill()
        broker.start()
        wait_for_progress()
        for worker in workers:
            worker.kill()
        workers = [start("worker"), start("worker")]
        wait_for_progress()
        transfers.send_signal(signal.SIGINT)
        transfers.wait()
        wait_until(lambda: (erased,) in query("SELECT account FROM balances"))
        assert sum(cents for _, _, cents in fold(url)) == 12 * 1000
        run("erase", erased)
        run("transfer", "10")

        expected = fold(url)
        assert len(expected) == 11
        wait_until(lambda: query("SELECT * FROM balances ORDER BY account") == expected)
        for worker in workers:
            worker.terminate()
        assert [worker.wait() for worker in workers] == [0, 0]


def test_demo_prints_the_table_without_the_erased_customer():
    output = subprocess.run([sys.executable, PROGRAM, "demo"], capture_output=True, text=True, check=True).stdout

    first, last = output.split("After 20")[0], output.split("erased:")[1]
    assert first.count("10.00") == 3
    assert [line.split()[1] for line in last.strip().splitlines()] == ["Ann", "Cleo"]
