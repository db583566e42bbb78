"""Other loops that can replace `Processor` in examples/billing. Some are right, and some have a planted bug."""

import asyncio
import uuid
from contextlib import suppress
from types import SimpleNamespace

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from exactlog.core.codec.record_values import encode_value
from exactlog.eos.processing.calls.handlers import combined

TIMEOUT_S = 30


class HandWritten:
    """A right loop that uses only confluent-kafka. It exits after a fatal error."""

    overrides = ()

    def __init__(self, kafka, *, group, handle, name, **_):
        self.kafka, self.group, self.topics = kafka, group, list(handle)
        self.bill = combined(handle, takes_lists=False)
        self.name = name or uuid.uuid4().hex
        self.is_stopping = False

    def handle(self, order, output):
        def send(topic, value, key=None):
            return output.send(topic, encode_value(value)[0], key=key)

        self.bill(order, SimpleNamespace(record=order, send=send))

    def stop(self):
        self.is_stopping = True

    def run(self):
        self.producer = self.create_producer()
        settings = {"auto.offset.reset": "earliest", "enable.auto.commit": False, "heartbeat.interval.ms": 300}
        with Consumer({**self.kafka, "group.id": self.group, **settings, **dict(self.overrides)}) as self.consumer:
            self.subscribe()
            while not self.is_stopping:
                order = self.consumer.poll(0.1)
                if order is not None and not order.error():
                    self.process(order)

    def subscribe(self):
        self.consumer.subscribe(self.topics)

    def create_producer(self):
        producer = Producer({**self.kafka, "transactional.id": self.name, "metadata.recovery.strategy": "none"})
        producer.init_transactions(TIMEOUT_S)
        return producer

    def process(self, order):
        self.producer.begin_transaction()
        try:
            self.handle(order, SimpleNamespace(send=self.producer.produce))
            self.commit([TopicPartition(order.topic(), order.partition(), order.offset() + 1)])
        except KafkaException as error:
            if not error.args[0].txn_requires_abort():
                raise
            self.producer.abort_transaction(TIMEOUT_S)
            self.rewind(order)

    def commit(self, offsets):
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), TIMEOUT_S)
        self.producer.commit_transaction(TIMEOUT_S)

    def rewind(self, order):
        self.consumer.seek(TopicPartition(order.topic(), order.partition(), order.offset()))


class PlainProducer(HandWritten):
    def create_producer(self):
        return Producer(self.kafka)

    def process(self, order):
        self.handle(order, SimpleNamespace(send=self.producer.produce))
        self.producer.flush(TIMEOUT_S)
        self.consumer.commit(order, asynchronous=False)


class OffsetsOutside(HandWritten):
    def commit(self, offsets):
        self.producer.commit_transaction(TIMEOUT_S)
        self.consumer.commit(offsets=offsets, asynchronous=False)


class NoRewind(HandWritten):
    def rewind(self, order):
        pass


class SyncBlock(HandWritten):
    def process(self, order):
        from exactlog.eos import AbortableError, RetriableError, transaction_sync

        orders = [order, *self.consumer.consume(1, 0)]
        block = transaction_sync(self.producer, self.consumer, records=orders)
        with suppress(AbortableError, RetriableError), block as txn:
            for each in orders:
                self.handle(each, txn)


class Batching(HandWritten):
    """A right loop that commits up to three orders in one transaction. It exits after any error."""

    linger_s = 0.1

    def process(self, order):
        self.producer.begin_transaction()
        for each in [order, *self.consumer.consume(2, self.linger_s)]:
            self.handle(each, SimpleNamespace(send=self.producer.produce))
        self.commit(self.consumer.position(self.consumer.assignment()))


class FullBatches(Batching):
    linger_s = TIMEOUT_S


class StartsOver(Batching):
    def subscribe(self):
        def rewind(consumer, partitions):
            consumer.assign([TopicPartition(each.topic, each.partition, 0) for each in partitions])

        self.consumer.subscribe(self.topics, on_assign=rewind)


class AutoCommit(Batching):
    overrides = (("enable.auto.commit", True),)


class ReadsAborted(Batching):
    overrides = (("isolation.level", "read_uncommitted"),)


class AiokafkaBlock(HandWritten):
    def run(self):
        asyncio.run(self.serve())

    async def serve(self):
        from aiokafka import AIOKafkaConsumer, AIOKafkaProducer

        from exactlog.eos import AbortableError, RetriableError, transaction

        servers = {"bootstrap_servers": self.kafka["bootstrap.servers"]}
        settings = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "heartbeat_interval_ms": 300}
        settings["isolation_level"] = "read_committed"
        async with (
            AIOKafkaProducer(**servers, transactional_id=self.name) as producer,
            AIOKafkaConsumer(*self.topics, **servers, group_id=self.group, **settings) as consumer,
        ):
            while not self.is_stopping:
                order = await consumer.getone()
                with suppress(AbortableError, RetriableError):
                    async with transaction(producer, consumer, records=[order]) as txn:
                        await txn.send("invoices", order.value, key=order.key)
