"""The rows of `make bench` that compare replication into a database with its driver's own inserts of the same rows.

The appends cycle through the journals, so a poll has one append per journal, and each append takes an event row and a
head row. Every run starts a new replicator on a new topic that is already filled.
"""

import asyncio
import itertools
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final
from uuid import uuid4

from bench.rows import Durations, Row, Sides
from bench.systems import EXACTLOG_NONE
from bench.workloads import MeasurementError
from exactlog.client.adapters import connect
from exactlog.client.tasks import stop_task
from exactlog.core.journal.event_journal_format import encode_action
from exactlog.core.journal.keys import JournalKey
from exactlog.core.journal.new_actions import NewEvent, new_append
from exactlog.core.journal.payload import BinaryPayload
from exactlog.core.journal.segments import SEGMENTS, head_segment
from exactlog.core.model.ids import TopicPartition
from exactlog.journal.log.brokers import open_brokers
from exactlog.journal.replication.replicator import Replicator
from exactlog.journal.stores.store_url import journal_store
from exactlog.node.clock import SystemClock
from tests.peers.apache_cassandra import ApacheCassandra
from tests.peers.postgresql import PostgreSQL

JOURNALS: Final = 1_000
APPENDS_PER_RUN_SECOND: Final = 3_000
POSTGRES_APPENDS_PER_RUN_SECOND: Final = 8_000
CONCURRENT_INSERTS: Final = 100
"""The driver's default."""
EVENT: Final = NewEvent(BinaryPayload(bytes(100)))
KEYSPACE: Final = "bench"
TIMEOUT_S: Final = 120


async def _fill(log_url: str, topic: str, turns: int) -> None:
    async with connect(log_url) as client:
        for turn in range(turns):
            append, now_ms = new_append([EVENT], last_seq_nr=turn), SystemClock().now_ms()
            keys = (JournalKey(topic, f"journal-{number}") for number in range(JOURNALS))
            await client.produce(topic, [encode_action(key, append, timestamp_ms=now_ms) for key in keys], partition=0)


async def _replicated_per_second(log_url: str, store_url: str, turns: int) -> float:
    topic, appends = f"bench-{uuid4().hex}", turns * JOURNALS
    await _fill(log_url, topic, turns)
    async with journal_store(store_url) as store, open_brokers(log_url) as brokers, asyncio.timeout(TIMEOUT_S):
        replicator = Replicator(brokers, store, SystemClock(), topic_prefixes=[topic])
        began = time.monotonic()
        running = asyncio.create_task(replicator.run())
        try:
            while (pointer := await store.pointer(TopicPartition(topic, 0))) is None or pointer.offset < appends - 1:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
            seconds = time.monotonic() - began
        finally:
            await stop_task(running)
    if replicator.metrics.actions.value != appends:
        raise MeasurementError(f"{replicator.metrics.actions.value} of {appends} appends were applied")
    return appends / seconds


class _Inserts:
    """Inserts copies of a row that the replicator has written, without its null columns."""

    def __init__(self, session: Any, table: str) -> None:
        found = session.execute(f"SELECT * FROM {KEYSPACE}.{table} LIMIT 1").one()._asdict()
        self._row = {name: value for name, value in found.items() if value is not None}
        names, marks = ", ".join(self._row), ", ".join("?" * len(self._row))
        self._statement = session.prepare(f"INSERT INTO {KEYSPACE}.{table} ({names}) VALUES ({marks})")

    def with_columns(self, **columns: object) -> tuple[object, tuple[object, ...]]:
        return self._statement, tuple((self._row | columns).values())


def _inserted_per_second(session: Any, turns: int) -> float:
    from cassandra.concurrent import execute_concurrent  # noqa: PLC0415

    topic, events, heads = f"bench-{uuid4().hex}", _Inserts(session, "journal"), _Inserts(session, "metajournal")
    inserts = []
    for seq_nr, number in itertools.product(range(1, turns + 1), range(JOURNALS)):
        key_id = f"journal-{number}"
        bucket = head_segment(key_id, segments=SEGMENTS)
        inserts.append(events.with_columns(topic=topic, id=key_id, seq_nr=seq_nr))
        inserts.append(heads.with_columns(topic=topic, id=key_id, seq_nr=seq_nr, segment=bucket))
    began = time.monotonic()
    execute_concurrent(session, inserts, concurrency=CONCURRENT_INSERTS)
    return turns * JOURNALS / (time.monotonic() - began)


@contextmanager
def _cassandra(durations: Durations) -> Iterator[Sides]:
    from cassandra.cluster import Cluster  # noqa: PLC0415

    turns = max(1, round(durations.run_s * APPENDS_PER_RUN_SECOND / JOURNALS))
    with (
        ApacheCassandra(heap="512m") as cassandra,
        EXACTLOG_NONE.start() as broker,
        Cluster(["127.0.0.1"], port=cassandra.port) as cluster,
    ):
        log_url, store_url = f"kafka://{broker.address}", f"cassandra://127.0.0.1:{cassandra.port}/{KEYSPACE}"
        asyncio.run(_replicated_per_second(log_url, store_url, min(turns, 3)))  # creates the tables and warms up
        session = cluster.connect()
        yield Sides(
            lambda: asyncio.run(_replicated_per_second(log_url, store_url, turns)),
            lambda: _inserted_per_second(session, turns),
        )


def _batched_per_second(url: str, turns: int) -> float:
    """Insert each turn's event rows and upsert its head rows with `executemany`, and commit once, as a poll does."""
    import psycopg  # noqa: PLC0415

    topic = f"bench-{uuid4().hex}"
    with psycopg.connect(url) as connection, connection.cursor() as cursor:
        batches = []
        for table in ("journal", "metajournal"):
            values = cursor.execute(f"SELECT * FROM exactlog.{table} LIMIT 1").fetchall()[0]
            named = zip(cursor.description or (), values, strict=True)
            row = {column.name: value for column, value in named if value is not None}
            names, marks = ", ".join(f'"{name}"' for name in row), ", ".join(["%s"] * len(row))
            statement = f"INSERT INTO exactlog.{table} ({names}) VALUES ({marks})"
            if table == "metajournal":
                statement += " ON CONFLICT (topic, id) DO UPDATE SET seq_nr = excluded.seq_nr"
            keys = [{"topic": topic, "id": f"journal-{number}"} for number in range(JOURNALS)]
            rows = [[tuple((row | key | {"seq_nr": turn + 1}).values()) for key in keys] for turn in range(turns)]
            batches.append((statement, rows))
        began = time.monotonic()
        for turn in range(turns):
            for statement, rows in batches:
                cursor.executemany(statement, rows[turn])
            connection.commit()
        return turns * JOURNALS / (time.monotonic() - began)


@contextmanager
def _postgres(durations: Durations) -> Iterator[Sides]:
    turns = max(1, round(durations.run_s * POSTGRES_APPENDS_PER_RUN_SECOND / JOURNALS))
    with PostgreSQL(is_durable=True) as server, EXACTLOG_NONE.start() as broker:
        log_url, store_url = f"kafka://{broker.address}", server.url()
        asyncio.run(_replicated_per_second(log_url, store_url, 1))  # creates the tables
        yield Sides(
            lambda: asyncio.run(_replicated_per_second(log_url, store_url, turns)),
            lambda: _batched_per_second(store_url, turns),
        )


ROWS: Final = (
    Row(
        "postgres",
        "Replication into PostgreSQL, 1,000 journals, one process",
        "psycopg's executemany",
        "appends/s",
        0.5,
        _postgres,
    ),
    Row(
        "cassandra",
        "Replication into Cassandra, 1,000 journals, one process",
        "the driver's concurrent inserts",
        "appends/s",
        0.5,
        _cassandra,
    ),
)
