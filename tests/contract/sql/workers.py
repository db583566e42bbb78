"""Runs one handler as a projection or as a `Processor`, on each kind of `database`.

A handler is a plain function of a number and a connection. With an `AsyncEngine`, `run_sync` calls it.
"""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from itertools import count
from types import SimpleNamespace

import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine

from exactlog.journal import Journals
from tests.conformance.eos.processors import processor
from tests.support.waiting import TIMEOUT_S, wait_until

SQLITE = ["sqlite-url", "sqlite-engine", "sqlite-async-aiosqlite"]
POSTGRES = ["postgresql-url", "postgresql-engine", "postgresql-async-psycopg", "postgresql-async-asyncpg"]

_numbers = count()


def execute(db, statement):
    return getattr(db, "exec_driver_sql", db.execute)(statement)


def scalar(db, statement):
    return execute(db, statement).fetchall()[0][0]


def savepoint(db):
    return db.begin_nested() if isinstance(db, sql.Connection) else db.transaction()


def insert(number, db):
    execute(db, f"INSERT INTO seen VALUES ({number})")


def _engine(url, **options):
    return sql.create_engine(url.replace("postgresql:", "postgresql+psycopg:"), poolclass=sql.NullPool, **options)


class Service(ExitStack):
    """A topic, a database with the tables `seen` and `total`, and workers that skip an input after one failure."""

    def __init__(self, broker, kind, url):
        super().__init__()
        self.broker = broker
        self.kind = kind
        self.url = url
        self.name = f"service-{next(_numbers)}"
        self.engine = _engine(url)
        self.query("CREATE TABLE seen (number INTEGER PRIMARY KEY)")
        self.query("CREATE TABLE total AS SELECT 0 AS cents")
        broker.create_topic(self.name, partitions=3, config={"retention.ms": -1})

    def query(self, statement):
        with self.engine.begin() as db:
            result = execute(db, statement)
            return list(result.scalars()) if result.returns_rows else None

    def seen(self):
        return self.query("SELECT number FROM seen ORDER BY number")

    def set_default(self, setting):
        self.query(f"ALTER DATABASE {self.engine.url.database} SET {setting}")

    @contextmanager
    def holding(self, statement):
        with self.engine.begin() as db:
            execute(db, statement)
            yield

    def database(self, url=None, **options):
        """Return a `database` argument. The options are those of an engine."""
        url = url or self.url
        driver = self.kind.rpartition("-")[2]
        if "async" in self.kind:
            return create_async_engine(url.replace(":", f"+{driver}:", 1), poolclass=sql.NullPool, **options)
        return url if driver == "url" else _engine(url, **options)

    def start(self, handle=insert, database=None, *, follow=True, name=None, skips=True):
        """Run a worker in a thread."""

        def call(number, db):
            return db.run_sync(lambda db: handle(number, db)) if "async" in self.kind else handle(number, db)

        def plain(*arguments):
            return call(*self._unpack(*arguments))

        async def awaiting(*arguments):
            await plain(*arguments)

        adapted = awaiting if "async" in self.kind else plain
        worker = self._worker(name or self.name, adapted, database or self.database(), skips)
        running = self.enter_context(ThreadPoolExecutor(1)).submit(worker.run, follow=follow)
        self.callback(worker.stop)
        return SimpleNamespace(
            stop=worker.stop,
            join=lambda: running.result(TIMEOUT_S),
            waiting_for=lambda: running.result() if running.done() else self._waiting_for(worker),
        )

    def run(self, *arguments, **options):
        self.start(*arguments, follow=False, **options).join()

    def wait_for(self, numbers):
        wait_until(lambda: self.seen() == list(numbers), describe=self.seen)


class ProcessorService(Service):
    def send(self, numbers, key=0):
        for number in numbers:
            self.broker.produce(self.name, str(number), partition=key % 3)

    def _unpack(self, record, transaction):
        return int(record.value()), transaction.db

    def _worker(self, name, handle, database, skips):
        options = {"group": name, "topics": [self.name], "dead_letter_topic": "failed" if skips else None}
        return processor(self.broker, handle, database=database, retries=0, **options)

    def _waiting_for(self, worker):
        return worker.status().waiting_for or ""


class ProjectionService(Service):
    attempts = 1

    def __init__(self, broker, kind, url):
        super().__init__(broker, kind, url)
        self.journals = self.enter_context(Journals.open_sync(f"kafka://{broker.bootstrap_servers}"))

    def send(self, numbers, key=0):
        self.journals[self.name, str(key)].append(list(numbers))

    def projection(self, url, **options):
        """Return the projection for a call that handles no event."""
        return self.journals.projection(self.name, self.name, lambda _event, _db: None, database=url, **options)

    def _unpack(self, event, db):
        return event.record.event, db

    def _worker(self, name, handle, database, skips):
        options = {"attempts": self.attempts, "on_error": "set_aside" if skips else "stop"}
        return self.journals.projection(name, self.name, handle, database=database, **options)

    def _waiting_for(self, worker):
        return "".join(partition.problem or "" for partition in worker.status())
