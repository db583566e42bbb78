"""An outbox's relay against two that publish at least once, and the cost of `send` with each driver."""

import asyncio
import sqlite3
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import cache
from importlib import import_module
from pathlib import Path
from random import Random
from typing import Any, Final
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
from confluent_kafka import Consumer, TopicPartition
from sqlalchemy import create_engine, orm
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine

from bench.harness.loads import client_settings, create_topic, delete_topic
from bench.harness.rows import VALUE, Figures, MeasurementError, Row, Run, Session, Side, latencies_ms
from bench.harness.systems import new_folder, processor_ms, shared_broker
from exactlog.eos import Outbox
from tests.peers import PROJECT
from tests.peers.postgresql import PostgreSQL

_PARTITIONS: Final = 4
_SILENCE_S_MAX: Final = 60


@cache
def _server(session: Session) -> PostgreSQL:
    return session.enter_context(PostgreSQL(is_durable=True))


@contextmanager
def _relay(session: Session, kind: str, rows: int) -> Iterator[tuple[Any, Consumer]]:
    """Yield the process of a relay that is about to start, and a read_committed consumer of its topic."""
    address, server = shared_broker(session).address, _server(session)
    topic, url = create_topic(address, partitions=_PARTITIONS), server.create_database("relay")
    command = [sys.executable, "-m", "bench.programs.outbox_relay", kind, url, address, topic, str(rows)]
    settings = client_settings(address) | {"group.id": topic, "fetch.queue.backoff.ms": 10}
    with (
        closing(Consumer(settings)) as consumer,
        subprocess.Popen(command, cwd=PROJECT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as relay,
    ):
        try:
            consumer.assign([TopicPartition(topic, each, 0) for each in range(_PARTITIONS)])
            if relay.stdout is None or not relay.stdout.readline():
                raise MeasurementError("the relay failed")
            yield relay, consumer
        finally:
            relay.kill()
            server.execute("DROP DATABASE relay WITH (FORCE)")
    delete_topic(address, topic)


def _next_record(consumer: Consumer) -> Any:
    if (record := consumer.poll(_SILENCE_S_MAX)) is None:
        raise MeasurementError("the relay has stalled")
    return record


def _backlog(kind: str, rows: int) -> Side:
    def prepare(session: Session) -> Run:
        total = session.size(rows, quick=rows // 10)

        def run(_seconds: float) -> Figures:
            with _relay(session, kind, total) as (relay, consumer):
                # The time starts after the first tenth, so that no side gets its first batch for free.
                count, skipped, began, began_ms = 0, 0, 0.0, 0.0
                while count < total:
                    count += len(consumer.consume(1_000, 0.002)) or bool(_next_record(consumer))
                    if not skipped and count >= total // 10:
                        skipped, began, began_ms = count, time.monotonic(), processor_ms(relay.pid)
                span_s, used_ms = time.monotonic() - began, processor_ms(relay.pid) - began_ms
                status = Path(f"/proc/{relay.pid}/status").read_text()
            return {
                VALUE: (total - skipped) / span_s,
                "processor_us": 1000 * used_ms / (total - skipped),
                "peak_mb": int(status.partition("VmHWM:")[2].split()[0]) / 1000,
            }

        return run

    return prepare


def _latency(kind: str) -> Side:
    def prepare(session: Session) -> Run:
        def run(_seconds: float) -> Figures:
            random, delays_ms = Random(0), []
            with _relay(session, kind, 1) as (relay, consumer):
                _next_record(consumer)
                for _ in range(session.size(100, quick=10)):
                    time.sleep(random.expovariate(20))
                    relay.stdin.write(b"\n")
                    committed_at = float(_next_record(consumer).value())
                    delays_ms.append(1000 * (time.monotonic() - committed_at))
            return {VALUE: statistics.quantiles(delays_ms, n=20, method="inclusive")[-1]}

        return run

    return prepare


def _connection(session: Session, driver: str, url: str, runner: asyncio.Runner) -> object:
    """Return a connection in a transaction, which is never committed."""
    match driver:
        case "sqlite3":
            return session.enter_context(closing(sqlite3.connect(url.removeprefix("sqlite:///"))))
        case "psycopg":
            return session.enter_context(closing(psycopg.connect(url)))
        case "sqlalchemy":
            return session.enter_context(orm.Session(create_engine(url.replace(":", "+psycopg:", 1))))
        case "django":
            parts = urlsplit(url)
            login = {"USER": parts.username, "PASSWORD": parts.password, "HOST": parts.hostname, "PORT": parts.port}
            database = {"ENGINE": "django.db.backends.postgresql", "NAME": parts.path[1:], "AUTOCOMMIT": False}
            import_module("django.conf").settings.configure(DATABASES={"default": database | login})
            import_module("django").setup()
            return import_module("django.db").connection
        case "asyncpg":
            db = runner.run(import_module("asyncpg").connect(url))
            runner.run(db.transaction().start())
        case _:
            db = AsyncSession(create_async_engine(url.replace(":", "+asyncpg:", 1)))
    session.callback(lambda: runner.run(db.close()))
    return db


def _sending(driver: str) -> Side:
    def prepare(session: Session) -> Run:
        url = f"sqlite:///{new_folder()}/shop.db" if driver == "sqlite3" else _server(session).create_database()
        outbox, runner = Outbox(url, name="shop"), session.enter_context(asyncio.Runner())
        outbox.create_tables()
        db = _connection(session, driver, url, runner)

        async def send_async() -> None:
            for _ in range(100):
                await outbox.send_async(db, "orders", b"x" * 200, key="c", id=uuid4())

        def send() -> None:
            if "async" in driver:
                runner.run(send_async())
            else:
                for _ in range(100):
                    outbox.send(db, "orders", b"x" * 200, key="c", id=uuid4())

        return lambda seconds: {VALUE: 10 * statistics.median(latencies_ms(send, seconds))}

    return prepare


_OURS: Final = _backlog("outbox", 100_000)
_WORK: Final = "Outbox relay, a backlog of 200-byte rows in PostgreSQL"
_BY_HAND: Final = "A hand-written relay, at least once"
ROWS: Final = (
    Row("outbox-by-hand", _WORK, "rows/s", _OURS, _backlog("by-hand", 100_000), _BY_HAND),
    Row("outbox-faststream", _WORK, "rows/s", _OURS, _backlog("faststream", 2_000), "faststream-outbox, at least once"),
    Row(
        "outbox-memory",
        "Peak memory of a relay behind 1,000,000 rows",
        "MB",
        _backlog("outbox", 1_000_000),
        _OURS,
        "Behind 100,000 rows",
        figures=("peak_mb", "peak_mb"),
        rounds_max=1,
        is_default=False,
    ),
    Row(
        "outbox-latency",
        "P95 from an outbox's commit to its record",
        "ms",
        _latency("outbox"),
        _latency("by-hand"),
        _BY_HAND,
    ),
    *(
        Row(
            f"outbox-send-{name}",
            f"`Outbox.send` with an id, on {text}",
            "µs",
            _sending(name),
            is_default=name != "django",
        )
        for name, text in {
            "sqlite3": "sqlite3",
            "psycopg": "psycopg",
            "asyncpg": "asyncpg",
            "sqlalchemy": "a Session with psycopg",
            "async-session": "an AsyncSession with asyncpg",
            "django": "Django with psycopg",
        }.items()
    ),
)
