"""The two billing workers. Each writes one invoice for every order, and neither knows that it will be killed."""

# mypy: disable-error-code="unused-awaitable"

import json
import sys
from contextlib import suppress
from typing import Any

from confluent_kafka import Consumer, KafkaException, Message, Producer

from exactlog.demo.child_program import follow_parent
from exactlog.eos import Processor, ProcessorTransaction


def invoice_for(record: Message) -> str:
    order = json.loads(record.value() or b"")
    dollars = order["quantity"] * order["price"]
    return json.dumps({"order_id": order["order_id"], "item": order["item"], "dollars": dollars})


def run_processor(address: str) -> None:
    """Bill exactly once. The invoices and the position in `orders` commit in one transaction, or not at all."""

    def bill(order: Message, transaction: ProcessorTransaction) -> None:
        transaction.send("processor_invoices", invoice_for(order), key=order.key())

    # With a name, a restarted worker replaces its predecessor without waiting for a timeout.
    Processor(address, group="processor", topics=["orders"], handle=bill, name="worker").run()


def run_loop(address: str) -> None:
    """Bill at least once, which is the best that a loop without transactions can do."""
    client: dict[str, Any] = {"bootstrap.servers": address, "reconnect.backoff.max.ms": 1_000}
    client["metadata.recovery.strategy"] = "none"  # librdkafka can otherwise hang after a broker restart
    member = {"group.id": "loop", "group.instance.id": "worker", "auto.offset.reset": "earliest"}
    producer = Producer({**client, "enable.idempotence": True, "partitioner": "murmur2_random"})
    consumer = Consumer({**client, **member, "enable.auto.commit": False})
    consumer.subscribe(["orders"])
    while True:
        for order in consumer.consume(100, timeout=0.1):
            if not order.error():
                producer.produce("loop_invoices", invoice_for(order), key=order.key())
        producer.flush()
        # After a crash here, the invoices exist, but the next worker reads their orders again.
        with suppress(KafkaException):  # nothing is new, or the broker is down; the next pass commits again
            consumer.commit(asynchronous=False)


def main() -> None:
    group, address = sys.argv[1:]
    follow_parent()
    {"loop": run_loop, "processor": run_processor}[group](address)


if __name__ == "__main__":
    main()
