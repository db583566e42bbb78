"""Runs the code of docs/run-a-service.md in the situations that it is for."""

import json
import re
import sqlite3
import subprocess
import sys
from contextlib import closing
from types import SimpleNamespace

import pytest
from confluent_kafka import Producer
from fastapi.testclient import TestClient
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.testing import Broker
from tests.architecture.snippets import blocks
from tests.architecture.tree import PROJECT
from tests.conformance.eos import processors
from tests.conformance.eos.client_adapters import Judge
from tests.conformance.eos.processors import ORDERS, copy, fail_at_two, final_invoices, invoices, processor
from tests.http.support import Http
from tests.peers.debian_programs import unpacked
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


def quoted(part, broker=None):
    [text] = [each.text for each in blocks(GUIDE.read_text()) if part in each.text]
    return text if broker is None else text.replace("127.0.0.1:9092", broker.bootstrap_servers)


def module(part, broker=None):
    names = {}
    exec(quoted(part, broker), names)
    return SimpleNamespace(**names)


def test_unit_test_passes():
    module("create_autospec").test_order_is_billed_in_cents()


@pytest.mark.slow
def test_health_check_fails_once_the_run_has_ended(broker):
    app = module("FastAPI", broker).app
    with TestClient(app) as client:
        assert final_invoices(broker) == ORDERS
        assert client.get("/health").status_code == 200
        app.state.processor.stop()
        wait_until(lambda: client.get("/health").status_code == 503)


@pytest.mark.slow
@pytest.mark.exactlog_sweep(faults=["after_handler", "freeze"], requests=["EndTxn"])
def test_django_command_bills_once(exactlog_sweep, tmp_path):
    broker = exactlog_sweep.broker
    (tmp_path / "shop/management/commands").mkdir(parents=True)
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS)
    for path in ("shop/models.py", "shop/management/commands/bill.py"):
        (tmp_path / path).write_text(quoted(path, broker))
    django = [sys.executable, "-m", "django"]
    subprocess.run([*django, "migrate", "--run-syncdb", "--settings=settings"], cwd=tmp_path, check=True)
    for cents in (10, 20, 30):
        broker.produce("orders", cents)

    exactlog_sweep.run([*django, "bill", "--settings=settings"], group="billing", topics=["orders"], cwd=tmp_path)

    with closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        rows = db.execute("SELECT id, cents FROM shop_invoice").fetchall()
    assert [tuple(json.loads(each).values()) for each in invoices(broker)] == rows == [(1, 10), (2, 20), (3, 30)]


@pytest.mark.slow
def test_order_that_the_relay_sends_twice_is_billed_once(tmp_path):
    shop = module("outbox")
    with Broker() as broker, closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        producer = Producer({**broker.client_config(), "transactional.id": "relay"})
        db.executescript(shop.TABLES)
        shop.place_order(db, 10)
        db.execute("PRAGMA query_only = ON")
        with pytest.raises(sqlite3.OperationalError):
            shop.relay(db, producer)
        db.execute("PRAGMA query_only = OFF")
        shop.place_order(db, 20)
        for _ in range(2):
            shop.relay(db, producer)

        processor(broker, shop.bill, database=f"sqlite:///{tmp_path}/shop.db").run(follow=False)

        assert [each.value for each in broker.records("orders")] == [b"10", b"10", b"20"]
        assert invoices(broker) == [b"10", b"20"]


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


@pytest.mark.peer
def test_alerts_fire_for_the_metrics_of_a_stopped_service_with_a_dead_letter(tmp_path):
    with skip_without_peer():
        promtool, environment = unpacked("prometheus", "usr/bin/promtool")
    scrapes = []
    with Broker(http=True) as broker:
        for handled, unhandled in [([b"1"], []), ([b"2"], [b"3"] * 1_001)]:
            Judge(broker.bootstrap_servers).fill("orders", handled)
            processor(broker, fail_at_two, retries=0, dead_letter_topic="orders.failed").run(follow=False)
            Judge(broker.bootstrap_servers).fill("orders", unhandled)
            broker.clock.advance_ms(60_000)
            text = Http(broker.http_url).get("/metrics").body.decode()
            scrapes.append(dict(re.findall(r"^(kafka_\S+) (\S+)$", text, re.MULTILINE)))
    series = [
        {"series": name, "values": f"{scrapes[0].get(name, '_')}x21 {value}x20"} for name, value in scrapes[1].items()
    ]
    firing = 'count(ALERTS{alertstate="firing"}) or vector(0)'
    checks = [
        {"expr": firing, "eval_time": at, "exp_samples": [{"labels": "{}", "value": count}]}
        for at, count in [("20m", 0), ("40m", 3)]
    ]
    case = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "rules.yaml").write_text(quoted("alert:"))
    (tmp_path / "test.yaml").write_text(json.dumps({"rule_files": ["rules.yaml"], "tests": [case]}))

    subprocess.run([promtool, "test", "rules", "test.yaml"], cwd=tmp_path, env=environment, check=True)
