"""An application's database with an outbox, and relays that run in threads."""

import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path

import psycopg
import pytest

from exactlog.eos import Outbox
from exactlog.testing import Broker
from tests.http.support import with_client
from tests.support.waiting import wait_until

MARKS = "exactlog-outbox-shop"
QUICK = {"log_level": 0, "reconnect.backoff.ms": 10, "retry.backoff.ms": 10}
on_postgres = pytest.mark.parametrize("url", [pytest.param("postgresql", marks=pytest.mark.peer)], indirect=True)
on_sqlite = pytest.mark.parametrize("url", ["sqlite"], indirect=True)


class Shop:
    def __init__(self, url, name="shop", **options):
        self.url = url
        self.outbox = Outbox(url, name=name, **options)

    def connect(self):
        if self.url.startswith("sqlite"):
            return sqlite3.connect(self.url.removeprefix("sqlite:///"), timeout=60)
        return psycopg.connect(self.url, prepare_threshold=None)

    @contextmanager
    def transaction(self):
        with closing(self.connect()) as db:
            yield db
            db.commit()

    def execute(self, statement):
        with self.transaction() as db:
            cursor = db.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def send(self, *values, topic="orders", key="k", **options):
        with self.transaction() as db:
            return [self.outbox.send(db, topic, each, key=key, **options) for each in values]

    def relay(self, broker, config=(), **options):
        return self.outbox.relay(broker.client_config() | QUICK | dict(config), **options)

    def drain(self, broker, **options):
        self.relay(broker).run(follow=False, **options)

    def copy(self, server=None):
        """Return the shop of a copy of the database. PostgreSQL copies only one that has no connections."""
        if self.url.startswith("sqlite"):
            path = Path(self.url.removeprefix("sqlite:///"))
            target = path.with_name(f"{len(list(path.parent.glob('*.db')))}.db")
            with closing(self.connect()) as source, closing(sqlite3.connect(target)) as copy:
                source.backup(copy)
            return Shop(f"sqlite:///{target}")
        name = f"copy_{server.execute('SELECT count(*) FROM pg_database')[0][0]}"
        server.execute(f"CREATE DATABASE {name} TEMPLATE {self.url.rpartition('/')[2]}")
        return Shop(server.url(name))


@pytest.fixture(params=["sqlite", pytest.param("postgresql", marks=pytest.mark.peer)])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite:///{tmp_path}/shop.db"
    return request.getfixturevalue("postgresql").create_database()


@pytest.fixture
def shop(url):
    shop = Shop(url)
    shop.outbox.create_tables()
    return shop


@pytest.fixture
def broker():
    with Broker(config={"auto.create.topics.enable": False}) as broker:
        broker.create_topic("orders", config={"max.message.bytes": 2_000})
        yield broker


@pytest.fixture
def start():
    """Return a function that runs a relay in a thread, and returns its future once it runs."""
    started = []

    def run(relay, **options):
        started.append(relay)
        running = threads.submit(relay.run, **options)
        wait_until(lambda: relay.status().is_running or running.done())
        return running

    with ThreadPoolExecutor(8) as threads:
        yield run
        for each in started:
            if each.status().is_running:
                each.stop()


def tenant_of(shop, schema, *, age_s):
    shop.execute(f'CREATE SCHEMA "{schema}"')
    tenant = Shop(f"{shop.url}?options=-csearch_path%3D%22{schema}%22", name=schema)
    tenant.outbox.create_tables()
    tenant.send(schema)
    tenant.execute(f"UPDATE exactlog_outbox SET created_ms = created_ms - {age_s * 1000}")
    return tenant


def values(broker, topic="orders", count=0):
    return [record.value.decode() for record in broker.records(topic, count, timeout_s=60)]


def alter(broker, topic, config):
    with_client(broker.bootstrap_servers, lambda client: client.alter_topic_configs(topic, config))


def metric(relay, name):
    return relay.metrics.snapshot()[f'exactlog_outbox_{name}{{outbox="shop"}}']
