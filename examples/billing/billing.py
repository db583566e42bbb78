"""A service that writes exactly one invoice for each order. It uses only confluent-kafka.

Run its tests with `pytest` in this directory.
"""

import json
import threading
from collections.abc import Mapping

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import AdminClient, NewTopic

TIMEOUT_S = 30


def create_topics(kafka: Mapping[str, object]) -> None:
    """Create the service's topics as in production, unless they exist."""
    admin = AdminClient(dict(kafka))
    topics = [NewTopic(name, num_partitions=2, replication_factor=3) for name in ("orders", "invoices")]
    for created in admin.create_topics(topics).values():
        try:
            created.result()
        except KafkaException as error:
            if error.args[0].code() != KafkaError.TOPIC_ALREADY_EXISTS:
                raise


class Billing:
    """One worker. Each needs its own name, which it keeps across restarts.

    Attributes:
        is_ready: set once the worker has been assigned partitions.
    """

    def __init__(self, kafka: Mapping[str, object], name: str) -> None:
        self.is_ready = threading.Event()
        self._stopping = threading.Event()
        # After its default recovery from an outage of all brokers, librdkafka 2.16 can hang while it sends offsets.
        self._producer = Producer({**kafka, "transactional.id": name, "metadata.recovery.strategy": "none"})
        self._consumer = Consumer(
            {
                **kafka,
                "group.id": "billing",
                "auto.offset.reset": "earliest",
                "enable.auto.commit": False,
                "heartbeat.interval.ms": 200,
            }
        )

    def run(self) -> None:
        """Bill orders until `stop` is called."""
        try:
            self._producer.init_transactions(TIMEOUT_S)
            self._consumer.subscribe(["orders"], on_assign=lambda *_: self.is_ready.set())
            while not self._stopping.is_set():
                order = self._consumer.poll(0.05)
                if order is None:
                    continue
                if order.error():
                    raise KafkaException(order.error())
                self._bill(order)
        finally:
            self._consumer.close()

    def stop(self) -> None:
        """Make `run` return after the current order."""
        self._stopping.set()

    def _bill(self, order: Message) -> None:
        """Commit the invoice and the order's offset together."""
        fields = json.loads(order.value())
        invoice = {"cents": fields["quantity"] * fields["unit_cents"]}
        self._producer.begin_transaction()
        try:
            self._producer.produce("invoices", json.dumps(invoice), key=order.key())
            offsets = self._consumer.position(self._consumer.assignment())
            self._producer.send_offsets_to_transaction(offsets, self._consumer.consumer_group_metadata(), TIMEOUT_S)
            self._producer.commit_transaction(TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self._producer.abort_transaction(TIMEOUT_S)
            self._rewind()

    def _rewind(self) -> None:
        for committed in self._consumer.committed(self._consumer.assignment(), TIMEOUT_S):
            if committed.offset < 0:
                committed.offset = OFFSET_BEGINNING
            self._consumer.seek(committed)
