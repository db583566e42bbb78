"""A service that writes exactly one invoice for each order, and keeps each customer's total in SQLite.

An order's key is its customer. Start a worker with `python billing.py HOST:PORT`. The variable BILLING_DB names the
database file. With METRICS_ADDRESS, such as 9400, the worker serves /metrics and /livez, and needs the extra
`monitoring`. Run the tests with `pytest` in this directory.
"""

import os
import sqlite3
import sys
from contextlib import closing, nullcontext
from dataclasses import dataclass
from typing import Any

from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from exactlog.eos import Processor, ProcessorTransaction
from exactlog.monitoring import serve_metrics

TOPICS = ("orders", "invoices", "orders.failed")
CREATE_TOTALS = "CREATE TABLE IF NOT EXISTS totals (customer BLOB PRIMARY KEY, cents INTEGER NOT NULL)"
ADD_TO_TOTAL = "INSERT INTO totals VALUES (?, ?) ON CONFLICT (customer) DO UPDATE SET cents = cents + excluded.cents"


@dataclass
class Order:
    quantity: int
    unit_cents: int


def bill(order: Order, transaction: ProcessorTransaction) -> None:
    customer, cents = transaction.record.key(), order.quantity * order.unit_cents
    transaction.send("invoices", {"cents": cents}, key=customer)
    transaction.db.execute(ADD_TO_TOTAL, [customer, cents])


def create_worker(kafka: dict[str, Any], name: str | None = None) -> Processor:
    query(CREATE_TOTALS)
    return Processor(
        kafka,
        group="billing",
        handle={"orders": bill},
        name=name,
        dead_letter_topic="orders.failed",
        database=f"sqlite:///{database_path()}",
    )


def database_path() -> str:
    return os.environ.get("BILLING_DB", "billing.db")


def query(statement: str) -> list[Any]:
    with closing(sqlite3.connect(database_path())) as db:
        return db.execute(statement).fetchall()


def totals() -> dict[bytes, int]:
    return dict(query("SELECT customer, cents FROM totals"))


def create_topics(kafka: dict[str, Any]) -> None:
    """Create the service's topics, unless they exist."""
    admin = AdminClient(kafka)
    topics = [NewTopic(name, num_partitions=2) for name in TOPICS]
    for created in admin.create_topics(topics).values():
        try:
            created.result()
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise


if __name__ == "__main__":
    settings = {"bootstrap.servers": sys.argv[1]}
    create_topics(settings)
    worker = create_worker(settings, os.environ.get("WORKER_NAME"))
    address = os.environ.get("METRICS_ADDRESS")  # each worker on a machine needs its own
    with serve_metrics(address, worker) if address else nullcontext():
        worker.run()
