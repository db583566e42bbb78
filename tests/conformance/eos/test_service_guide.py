"""Runs the code of docs/run-a-service.md in the situations that it is for."""

import json
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
from sqlalchemy.ext.asyncio import create_async_engine

from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT
from tests.conformance.eos import processors
from tests.conformance.eos.processors import ORDERS, copy, final_invoices, invoices, processor
from tests.contract.positions.logs import ChangingLog
from tests.peers.gate import skip_without_peer
from tests.peers.pgbouncer import pgbouncer
from tests.support.waiting import wait_until

broker = processors.broker
start = processors.start

GUIDE = PROJECT / "docs/run-a-service.md"
DJANGO_SETTINGS = """
INSTALLED_APPS = ["shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}
"""
DJANGO_RUN = """
from django.core.management import call_command
from shop.management.commands.bill import Processor, bill

call_command("migrate", run_syncdb=True)
Processor({"bootstrap.servers": input()}, group="billing", topics=["orders"], handle=bill).run(follow=False)
"""


def quoted(part, broker=None):
    [text] = [each.text for each in blocks(GUIDE.read_text()) if part in each.text]
    return text if broker is None else text.replace("127.0.0.1:9092", broker.bootstrap_servers)


def module(part, broker=None):
    names = {}
    exec(quoted(part, broker), names)
    return SimpleNamespace(**names)


def test_mocked_transaction_records_the_output():
    module("create_autospec").transaction.send.assert_called_once_with("invoices", {"cents": 700}, key=b"ada")


def create_django_project(folder, broker):
    (folder / "shop/management/commands").mkdir(parents=True)
    (folder / "settings.py").write_text(DJANGO_SETTINGS)
    for path in ("shop/models.py", "shop/management/commands/bill.py"):
        (folder / path).write_text(quoted(path, broker))


@pytest.mark.slow
def test_django_handler_bills_a_new_order_at_the_offset_of_a_lost_one(tmp_path):
    def bill_until_the_end():
        command = [sys.executable, "-m", "django", "shell", "--settings=settings", "--command", DJANGO_RUN]
        subprocess.run(command, cwd=tmp_path, input=log.broker.bootstrap_servers, text=True, check=True)

    with closing(ChangingLog(tmp_path)) as log:
        create_django_project(tmp_path, log.broker)
        log.broker.produce("orders", 10)
        restore = log.back_up()
        log.broker.produce("orders", 20)
        bill_until_the_end()
        restore()
        log.broker.produce("orders", 30)

        bill_until_the_end()

        assert [tuple(json.loads(each).values()) for each in invoices(log.broker)] == [(1, 10), (3, 30)]


@pytest.mark.slow
@pytest.mark.exactlog_sweep(faults=["after_handler", "freeze"], requests=["EndTxn"])
def test_django_command_bills_once(exactlog_sweep, tmp_path):
    broker = exactlog_sweep.broker
    create_django_project(tmp_path, broker)
    django = [sys.executable, "-m", "django"]
    subprocess.run([*django, "migrate", "--run-syncdb", "--settings=settings"], cwd=tmp_path, check=True)
    for cents in (10, 20, 30):
        broker.produce("orders", cents)

    exactlog_sweep.run([*django, "bill", "--settings=settings"], group="billing", topics=["orders"], cwd=tmp_path)

    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        rows = db.execute("SELECT id, cents FROM shop_invoice").fetchall()
    assert [tuple(json.loads(each).values()) for each in invoices(broker)] == rows == [(1, 10), (2, 20), (3, 30)]


@pytest.mark.peer
def test_records_wait_for_a_late_migration(broker, start, postgresql):
    def bill(order, transaction):
        transaction.db.execute("INSERT INTO billed (cents) VALUES (1)")
        copy(order, transaction)

    url = postgresql.create_database()
    running = start(bill, database=url, retries=0, dead_letter_topic="failed", wait_on=module("psycopg").wait_on)
    for error, migration in [("Table", "CREATE TABLE billed ()"), ("Column", "ALTER TABLE billed ADD cents int")]:
        wait_until(lambda error=error: f"Undefined{error}" in (running.status().waiting_for or ""))
        assert running.status().is_healthy
        postgresql.execute(migration, url=url)

    assert final_invoices(broker) == ORDERS


@pytest.mark.peer
def test_asyncpg_works_behind_pgbouncer_without_its_caches(broker, postgresql, tmp_path):
    async def bill(order, transaction):
        await transaction.db.exec_driver_sql("INSERT INTO billed VALUES ($1)", (order.offset(),))

    url = postgresql.create_database("pooled")
    postgresql.execute("CREATE TABLE billed (id int)", url=url)
    arguments = json.loads(re.search(r"connect_args=(.*?)`", GUIDE.read_text())[1])
    with skip_without_peer(), pgbouncer(postgresql, "pooled", tmp_path) as pooled:
        for group in ("billing", "audit"):
            engine = create_async_engine(pooled.replace(":", "+asyncpg:", 1), connect_args=arguments)
            processor(broker, bill, group=group, database=engine, batch_records_max=2).run(follow=False)

    assert postgresql.execute("SELECT count(*) FROM billed", url=url) == [(2 * len(ORDERS),)]
