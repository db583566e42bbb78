"""Bills a backlog into a database and a topic, exactly once with `Processor` or at least once by hand."""

import json
import sqlite3
import sys
import time
from contextlib import closing
from typing import Any, Final

from confluent_kafka import Consumer, KafkaException, Producer

from bench.programs.processor_worker import BATCH_RECORDS, SETTINGS, TIMEOUT_S, report
from exactlog.eos import Processor
from exactlog.eos.processing.batch import BATCH_DURATION_S_MAX
from exactlog.sql.sqlite_database import PRAGMAS

_CUSTOMERS: Final = 1_000
_TABLES: Final = ("invoices (id INTEGER PRIMARY KEY, cents BIGINT)", "totals (id INTEGER PRIMARY KEY, cents BIGINT)")
_INSERT: Final = "INSERT INTO invoices VALUES (?, ?)"
_ADD: Final = "INSERT INTO totals VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET cents = totals.cents + excluded.cents"
_STATE_BYTES: Final = "SELECT sum(length(value)) FROM exactlog_projections"


class Billing:
    """The work of both sides. `times` gets the times of the second batch's first record and of the last record."""

    def __init__(self, url: str, target: str, count: int) -> None:
        placeholder = "?" if url.startswith("sqlite") else "%s"
        self.times: list[float] = []
        self.state_bytes = 0
        self.target = target
        self._timed_offsets = {BATCH_RECORDS, count - 1}
        self._insert = _INSERT.replace("?", placeholder)
        self._add = _ADD.replace("?", placeholder)

    def is_done(self) -> bool:
        return len(self.times) == len(self._timed_offsets)

    def write(self, order: dict[str, Any], db: Any) -> dict[str, int]:
        """Write an order's rows, and return its invoice."""
        number = order["price"]
        cents = order["count"] * number
        db.execute(self._insert, (number, cents))
        db.execute(self._add, (number % _CUSTOMERS, cents))
        if number in self._timed_offsets:
            self.times.append(time.perf_counter())
        return {"cents": cents}

    def handle(self, order: dict[str, Any], transaction: Any) -> None:
        transaction.send(self.target, self.write(order, transaction.db), key=transaction.record.key())
        if order["price"] % BATCH_RECORDS == 0:
            self.state_bytes = max(self.state_bytes, transaction.db.execute(_STATE_BYTES).fetchone()[0])


def at_least_once(kafka: dict[str, Any], source: str, billing: Billing, db: Any) -> None:
    """Commit the rows, the invoices and then the offsets, after as many records or as much time as a processor does."""
    producer = Producer({**kafka, "linger.ms": 1})
    group = {"group.id": billing.target, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    consumer: Any = Consumer(kafka | group)
    consumer.subscribe([source])
    while not billing.is_done():
        deadline = time.monotonic() + BATCH_DURATION_S_MAX
        for _ in range(10 * BATCH_RECORDS):
            order = consumer.poll(TIMEOUT_S)
            if order.error():
                raise KafkaException(order.error())
            invoice = billing.write(json.loads(order.value()), db)
            producer.produce(billing.target, json.dumps(invoice), key=order.key())
            if billing.is_done() or time.monotonic() >= deadline:
                break
        db.commit()
        producer.flush(TIMEOUT_S)
        consumer.commit(asynchronous=False)
    consumer.close()


def connect(url: str) -> Any:
    if not url.startswith("sqlite"):
        import psycopg  # noqa: PLC0415  it would add to SQLite's memory figure

        return psycopg.connect(url)
    db = sqlite3.connect(url.removeprefix("sqlite:///"))
    for pragma in PRAGMAS:
        db.execute(f"PRAGMA {pragma}").fetchall()
    return db


def main() -> None:
    url, loop, address, source, target, count = sys.argv[1:]
    kafka = {"bootstrap.servers": address, **SETTINGS}
    billing = Billing(url, target, int(count))
    with closing(connect(url)) as db:
        for table in _TABLES:
            db.execute(f"CREATE TABLE {table}")
        db.commit()
        if loop == "processor":
            Processor(kafka, group=target, topics=[source], handle=billing.handle, database=url).run(follow=False)
        else:
            at_least_once(kafka, source, billing, db)
        if db.execute("SELECT count(*) FROM invoices").fetchone() != (int(count),):
            sys.exit("some orders have no row")
    report(int(count), billing.times[-1] - billing.times[0], state_kb=billing.state_bytes / 1e3)


if __name__ == "__main__":
    main()
