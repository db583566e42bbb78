"""A relay that publishes a PostgreSQL outbox until it is killed: `Outbox`, a hand-written loop, or faststream-outbox.

Usage: KIND URL ADDRESS TOPIC ROWS. It creates its table with a backlog of ROWS, and prints a line before it relays.
For each line of its input, it then commits one row, whose value is the monotonic time just before the commit.
"""

import asyncio
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

import psycopg
from confluent_kafka import Producer

from exactlog.eos import Outbox
from tests.peers.python_packages import locked_packages

VALUE_BYTES: Final = 200
_BACKLOG: Final = f"convert_to('c' || mod(n, 1000), 'UTF8'), convert_to(lpad(n::text, {VALUE_BYTES}, 'x'), 'UTF8')"


def _stamp() -> bytes:
    return f"{time.monotonic():{VALUE_BYTES}}".encode()


def _write_on_request(url: str, insert: Callable[[psycopg.Connection, bytes], object]) -> None:
    def write() -> None:
        with psycopg.connect(url) as db:
            for _ in sys.stdin:
                insert(db, _stamp())
                db.commit()

    threading.Thread(target=write, daemon=True).start()
    print("ready", flush=True)


def with_outbox(url: str, address: str, topic: str, rows: int) -> None:
    outbox = Outbox(url, name=topic)
    outbox.create_tables()
    with psycopg.connect(url) as db:  # its trigger leaves a dead version of each row, as after a `send`
        insert = "INSERT INTO exactlog_outbox (created_ms, topic, key, value)"
        now_ms = "extract(epoch FROM clock_timestamp()) * 1000"
        db.execute(f"{insert} SELECT {now_ms}, %s, {_BACKLOG} FROM generate_series(1, %s) n", [topic, rows])
    _write_on_request(url, lambda db, value: outbox.send(db, topic, value, key="c"))
    outbox.relay(address).run()


def by_hand(url: str, address: str, topic: str, rows: int) -> None:
    """Select, produce, flush and delete. A crash before the deletion repeats the batch."""
    producer = Producer({"bootstrap.servers": address, "enable.idempotence": True, "linger.ms": 1})
    insert = "INSERT INTO outbox (key, value)"
    with psycopg.connect(url, autocommit=True) as db:
        db.execute("CREATE TABLE outbox (number bigserial PRIMARY KEY, key bytea, value bytea)")
        db.execute(f"{insert} SELECT {_BACKLOG} FROM generate_series(1, %s) n", [rows])
        _write_on_request(url, lambda own, value: own.execute(f"{insert} VALUES ('c', %s)", [value]))
        while True:
            batch = db.execute("SELECT number, key, value FROM outbox ORDER BY number LIMIT 2000").fetchall()
            for _, key, value in batch:
                producer.produce(topic, value, key)
            if batch:
                producer.flush()
                db.execute("DELETE FROM outbox WHERE number = ANY(%s)", [[row[0] for row in batch]])
            else:
                time.sleep(0.05)


async def with_faststream(url: str, address: str, topic: str, rows: int) -> None:
    """One worker keeps the order. Its batches have 500 rows instead of the default of 10. It commits no later rows."""
    sys.path.insert(0, str(locked_packages("faststream-outbox")))
    from faststream.kafka import KafkaBroker  # noqa: PLC0415  only that folder has it
    from faststream_outbox import OutboxBroker, make_outbox_table  # noqa: PLC0415
    from sqlalchemy import MetaData  # noqa: PLC0415
    from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine  # noqa: PLC0415

    engine, metadata = create_async_engine(url.replace(":", "+asyncpg:", 1)), MetaData()
    source = OutboxBroker(engine, outbox_table=make_outbox_table(metadata), logger=None)
    target = KafkaBroker(address, linger_ms=0, logger=None)
    async with engine.begin() as db:
        await db.run_sync(metadata.create_all)
    async with AsyncSession(engine) as session, session.begin():
        await source.publish_batch(*[b"x" * VALUE_BYTES] * rows, queue="rows", session=session)

    async def forward(body: bytes) -> bytes:
        return body

    target.publisher(topic)(source.subscriber("rows", fetch_batch_size=500, terminal_flush_batch_size=100)(forward))
    print("ready", flush=True)
    await target.start()
    await source.start()
    await asyncio.Event().wait()


if __name__ == "__main__":
    kind, database, bootstrap, name, count = sys.argv[1:]
    if kind == "faststream":
        asyncio.run(with_faststream(database, bootstrap, name, int(count)))
    else:
        {"outbox": with_outbox, "by-hand": by_hand}[kind](database, bootstrap, name, int(count))
