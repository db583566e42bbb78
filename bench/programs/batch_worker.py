"""Bills orders with one row and one invoice each: in batches, one at a time, with Quix Streams or by hand."""

import json
import sys
import time
from contextlib import closing
from tempfile import TemporaryDirectory
from typing import Any, Final
from urllib.parse import urlsplit

from confluent_kafka import Consumer, KafkaException, Producer

from bench.programs.processor_worker import BATCH_RECORDS, SETTINGS, TIMEOUT_S, peak_mb
from bench.programs.sql_processor_worker import connect
from exactlog.eos import Processor

_TABLE: Final = "CREATE TABLE invoices (id BIGINT PRIMARY KEY, customer TEXT, cents BIGINT)"
_INSERT: Final = "INSERT INTO invoices VALUES (%s, %s, %s)"
_UNNEST: Final = "INSERT INTO invoices SELECT * FROM unnest(%b::bigint[], %b::text[], %b::bigint[])"
_COMMIT_RECORDS: Final = 10 * BATCH_RECORDS
"""The most orders that a batch handler commits together. The peers get the same limit."""


class Billing:
    """The work of every side. The clock runs from the order after the first `BATCH_RECORDS` to the last."""

    def __init__(self, url: str, target: str) -> None:
        self.url = url
        self.target = target
        self.calls = 0
        self.began = self.ended = 0.0

    def invoice(self, order: dict[str, Any]) -> dict[str, Any]:
        self.ended = time.perf_counter()
        if self.calls == BATCH_RECORDS:
            self.began = self.ended
        self.calls += 1
        return {"id": order["id"], "customer": order["customer"], "cents": order["quantity"] * order["unit_cents"]}

    def one(self, order: dict[str, Any], transaction: Any) -> None:
        invoice = self.invoice(order)
        transaction.db.execute(_INSERT, tuple(invoice.values()))
        transaction.send(self.target, invoice, key=transaction.record.key())

    def many(self, form: str, orders: list[dict[str, Any]], db: Any) -> list[dict[str, Any]]:
        """Write the rows of some orders, and return their invoices."""
        invoices = [self.invoice(order) for order in orders]
        if form == "copy":
            with db.cursor().copy("COPY invoices FROM STDIN") as copy:
                for invoice in invoices:
                    copy.write_row(tuple(invoice.values()))
        elif form == "unnest":
            db.execute(_UNNEST, [[invoice[column] for invoice in invoices] for column in ("id", "customer", "cents")])
        else:
            db.cursor().executemany(_INSERT, [tuple(invoice.values()) for invoice in invoices])
        return invoices


def with_processor(form: str, billing: Billing, address: str, source: str) -> None:
    def many(orders: list[dict[str, Any]], transaction: Any) -> None:
        for record, invoice in zip(transaction.records, billing.many(form, orders, transaction.db), strict=True):
            transaction.send(billing.target, invoice, key=record.key())

    handler: dict[str, Any] = {"handle": billing.one} if form == "handle" else {"handle_batch": many}
    kafka = {"bootstrap.servers": address, **SETTINGS}
    Processor(kafka, group=billing.target, topics=[source], database=billing.url, **handler).run(follow=False)


def by_hand(form: str, billing: Billing, address: str, source: str, count: int) -> None:
    """Commit the rows, the invoices and then the offsets, so that a crash can repeat the first two."""
    kafka = {"bootstrap.servers": address, **SETTINGS}
    producer = Producer({**kafka, "linger.ms": 1})
    group = {"group.id": billing.target, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(connect(billing.url)) as db, closing(Consumer(kafka | group)) as consumer:
        consumer.subscribe([source])
        while billing.calls < count:
            orders = consumer.consume(min(_COMMIT_RECORDS, count - billing.calls), TIMEOUT_S)
            if errors := [order.error() for order in orders if order.error()]:
                raise KafkaException(errors[0])
            invoices = billing.many(form, [json.loads(order.value() or b"") for order in orders], db)
            for order, invoice in zip(orders, invoices, strict=True):
                producer.produce(billing.target, json.dumps(invoice), key=order.key())
            db.commit()
            producer.flush(TIMEOUT_S)
            consumer.commit(asynchronous=False)


def with_quix(billing: Billing, address: str, source: str, count: int) -> None:
    """Send the invoices exactly once. The sink writes at least once, so it ignores a repeated row."""
    from quixstreams import Application  # noqa: PLC0415  only the `PYTHONPATH` of its row has it
    from quixstreams.sinks.community.postgresql import PostgreSQLSink  # noqa: PLC0415

    url = urlsplit(billing.url)
    login = (url.hostname, url.port, url.path.lstrip("/"), url.username, url.password or "")
    options = {"schema_auto_update": False, "include_metadata": False, "on_conflict_do_nothing": True}
    with TemporaryDirectory() as folder:
        application = Application(
            address,
            consumer_group=billing.target,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            commit_every=_COMMIT_RECORDS,
            commit_interval=0.1,
            consumer_extra_config=SETTINGS,
            state_dir=folder,
            loglevel="ERROR",
        )
        invoices = application.dataframe(application.topic(source)).apply(billing.invoice)
        invoices.to_topic(application.topic(billing.target))
        invoices.sink(PostgreSQLSink(*login, "invoices", primary_key_columns="id", **options))
        application.run(count=count, collect=False)


def main() -> None:
    url, side, address, source, target, total = sys.argv[1:]
    count = int(total)
    billing = Billing(url, target)
    with closing(connect(url)) as db:
        db.execute(_TABLE)
        db.commit()
    if side == "quix":
        with_quix(billing, address, source, count)
    elif side.startswith("by-hand-"):
        by_hand(side.removeprefix("by-hand-"), billing, address, source, count)
    else:
        with_processor(side, billing, address, source)
    with closing(connect(url)) as db:
        if db.execute("SELECT count(*) FROM invoices").fetchone() != (count,):
            sys.exit("some orders have no row")
    rate = (count - BATCH_RECORDS) / (billing.ended - billing.began)
    print(json.dumps({"value": rate, "peak_mb": peak_mb()}))


if __name__ == "__main__":
    main()
