"""A service that writes exactly one invoice for each order.

Start a worker with `python billing.py HOST:PORT`, and run the tests with `pytest` in this directory.
"""

import json
import os
import sys
from typing import Any

from confluent_kafka import KafkaError, KafkaException, Message
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from exactlog.eos import Processor, ProcessorTransaction

TOPICS = ("orders", "invoices", "orders.failed")


def bill(order: Message, transaction: ProcessorTransaction) -> None:
    fields = json.loads(order.value() or b"")
    invoice = {"cents": fields["quantity"] * fields["unit_cents"]}
    transaction.send("invoices", json.dumps(invoice), key=order.key())


def create_worker(kafka: dict[str, Any], name: str | None = None) -> Processor:
    return Processor(
        kafka,
        group="billing",
        topics=["orders"],
        handle=bill,
        name=name,
        dead_letter_topic="orders.failed",
    )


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
    create_worker(settings, os.environ.get("WORKER_NAME")).run()
