"""Copy a topic in transactions with one of the Python clients: ``python -m ... CLIENT BOOTSTRAP COPYING``.

The program prints the values of each open transaction, and commits after it reads a line. It runs until it is killed.
"""

import asyncio
import base64
import json
import sys

import aiokafka
import confluent_kafka as confluent
import kafka
from kafka.structs import OffsetAndMetadata

from tests.conformance.clients.client_interface import PATIENCE_S, Copying
from tests.conformance.clients.member_events import say

HEARTBEAT_MS = 500
POLL_MS = 100


def say_open(values):
    """Report that the broker has all writes of the transaction, and wait for permission to commit."""
    say("open", [base64.b64encode(value).decode() for value in values])
    sys.stdin.readline()


def copy_with_confluent(bootstrap_servers, wanted):
    common = {"bootstrap.servers": bootstrap_servers, "log_level": 0}
    producer = confluent.Producer(
        common | {"transactional.id": wanted.transactional_id, "transaction.timeout.ms": wanted.timeout_ms}
    )
    producer.init_transactions(PATIENCE_S)
    timing = {"session.timeout.ms": wanted.session_timeout_ms, "heartbeat.interval.ms": HEARTBEAT_MS}
    consumer = confluent.Consumer(
        common
        | (timing if wanted.group_protocol == "classic" else {})
        | {
            "group.id": wanted.group,
            "group.protocol": wanted.group_protocol,
            "auto.offset.reset": "earliest",
            "enable.auto.commit": False,
        }
    )
    consumer.subscribe([wanted.source])
    while True:
        records = [each for each in consumer.consume(wanted.each, POLL_MS / 1_000) if not each.error()]
        if not records:
            continue
        producer.begin_transaction()
        for record in records:
            producer.produce(wanted.target, record.value(), record.key(), record.partition())
        positions = consumer.position(consumer.assignment())
        producer.send_offsets_to_transaction(positions, consumer.consumer_group_metadata(), PATIENCE_S)
        assert producer.flush(PATIENCE_S) == 0
        say_open([record.value() for record in records])
        producer.commit_transaction(PATIENCE_S)
        say("committed", len(records))


def copy_with_kafka_python(bootstrap_servers, wanted):
    producer = kafka.KafkaProducer(
        bootstrap_servers=bootstrap_servers,
        transactional_id=wanted.transactional_id,
        transaction_timeout_ms=wanted.timeout_ms,
    )
    producer.init_transactions()
    consumer = kafka.KafkaConsumer(
        wanted.source,
        bootstrap_servers=bootstrap_servers,
        group_id=wanted.group,
        session_timeout_ms=wanted.session_timeout_ms,
        heartbeat_interval_ms=HEARTBEAT_MS,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        isolation_level="read_committed",
        max_poll_records=wanted.each,
    )
    consumer.topics()  # load the partitions before joining; see docs/reference/compatibility.md
    while True:
        found = consumer.poll(timeout_ms=POLL_MS)
        records = [record for records in found.values() for record in records]
        if not records:
            continue
        producer.begin_transaction()
        sent = [
            producer.send(wanted.target, record.value, key=record.key, partition=record.partition) for record in records
        ]
        offsets = {place: OffsetAndMetadata(records[-1].offset + 1, "", -1) for place, records in found.items()}
        producer.send_offsets_to_transaction(offsets, consumer.group_metadata())
        for future in sent:
            future.get(PATIENCE_S)
        say_open([record.value for record in records])
        producer.commit_transaction()
        say("committed", len(records))


class EndTransactionFirst(aiokafka.ConsumerRebalanceListener):
    """Delays a rebalance until the open transaction ends.

    aiokafka does not request stable offsets (KIP-447), so it would otherwise read that transaction's input again.
    """

    def __init__(self):
        self.in_transaction = asyncio.Lock()

    async def on_partitions_revoked(self, revoked):
        async with self.in_transaction:
            pass

    def on_partitions_assigned(self, assigned):
        pass


async def copy_with_aiokafka(bootstrap_servers, wanted):
    producer = aiokafka.AIOKafkaProducer(
        bootstrap_servers=bootstrap_servers,
        transactional_id=wanted.transactional_id,
        transaction_timeout_ms=wanted.timeout_ms,
    )
    await producer.start()
    consumer = aiokafka.AIOKafkaConsumer(
        bootstrap_servers=bootstrap_servers,
        group_id=wanted.group,
        session_timeout_ms=wanted.session_timeout_ms,
        heartbeat_interval_ms=HEARTBEAT_MS,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        isolation_level="read_committed",
    )
    listener = EndTransactionFirst()
    consumer.subscribe([wanted.source], listener=listener)
    await consumer.start()
    while True:
        found = await consumer.getmany(timeout_ms=POLL_MS, max_records=wanted.each)
        records = [record for records in found.values() for record in records]
        if not records:
            continue
        async with listener.in_transaction:
            await producer.begin_transaction()
            sent = [
                await producer.send(wanted.target, record.value, key=record.key, partition=record.partition)
                for record in records
            ]
            offsets = {place: records[-1].offset + 1 for place, records in found.items()}
            await producer.send_offsets_to_transaction(offsets, wanted.group)
            for future in sent:
                await asyncio.wait_for(future, PATIENCE_S)
            await asyncio.to_thread(say_open, [record.value for record in records])
            await producer.commit_transaction()
        say("committed", len(records))


def main(name, bootstrap_servers, how):
    """Copy until killed."""
    wanted = Copying(**json.loads(how))
    match name:
        case "confluent-kafka":
            copy_with_confluent(bootstrap_servers, wanted)
        case "kafka-python":
            copy_with_kafka_python(bootstrap_servers, wanted)
        case "aiokafka":
            asyncio.run(copy_with_aiokafka(bootstrap_servers, wanted))


if __name__ == "__main__":
    main(*sys.argv[1:])
