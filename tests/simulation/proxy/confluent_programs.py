"""The programs on confluent-kafka. Each returns when all orders are committed, or raises to be started again."""

import time
from contextlib import closing, contextmanager

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from exactlog.eos import AbortableError, Processor, RetriableError, transaction_sync
from tests.simulation.proxy.run import ORDERS_PER_PARTITION, PARTITIONS, TIMEOUT_S, OwnAbortError


def own_loop(run):
    """Use only the client's calls, and handle their errors as its documentation says."""
    with _clients(run) as (producer, consumer):
        partitions = [TopicPartition(run.orders, partition) for partition in PARTITIONS]
        consumer.assign(partitions)
        while not _is_done(run, consumer):
            if not (orders := consumer.consume(run.batch_size(), timeout=0.2)):
                continue
            attempt, outputs = run.next_attempt([order.value() for order in orders])
            producer.begin_transaction()
            try:
                for topic, partition, value in outputs:
                    producer.produce(topic, value, partition=partition)
                time.sleep(run.pause_s())
                run.maybe_abort()
                offsets = {order.partition(): order.offset() + 1 for order in orders}
                positions = [TopicPartition(run.orders, *pair) for pair in offsets.items()]
                _retried(producer.send_offsets_to_transaction, positions, consumer.consumer_group_metadata())
                _retried(producer.commit_transaction)
            except (OwnAbortError, KafkaException) as error:
                if isinstance(error, KafkaException) and error.args[0].fatal():
                    raise
                _retried(producer.abort_transaction)
                run.note_abort(attempt, error)
                consumer.assign(partitions)  # It reads from the committed offsets again.


def block(run):
    with _clients(run) as (producer, consumer):
        consumer.subscribe([run.orders])
        while not _is_done(run, consumer):
            if not (orders := consumer.consume(run.batch_size(), timeout=0.2)):
                continue
            attempt, outputs = run.next_attempt([order.value() for order in orders])
            try:
                with transaction_sync(producer, consumer, records=orders, timeout_ms=TIMEOUT_S * 1_000) as txn:
                    for topic, partition, value in outputs:
                        txn.send(topic, value, partition=partition)
                    time.sleep(run.pause_s())
                    run.maybe_abort()
            except (OwnAbortError, AbortableError, RetriableError) as error:
                run.note_abort(attempt, error)


def processor(run):
    def handle(order, transaction):
        attempt, outputs = run.next_attempt([order.value()])
        for topic, partition, value in outputs:
            transaction.send(topic, value, partition=partition)
        try:
            run.maybe_abort()
        except OwnAbortError as error:
            run.note_abort(attempt, error)
            raise

    Processor(
        _settings(run) | _producer_settings(run),
        group=run.name,
        name="worker",
        topics=[run.orders],
        handle=handle,
        dead_letter_topic=run.letters,
        retries=1,
        batch_records_max=run.batch_size() + 1,
    ).run(follow=False)


def _settings(run):
    return {
        "bootstrap.servers": run.address,
        "client.id": run.name,
        "log_level": 0,
        "metadata.recovery.strategy": "none",
        "reconnect.backoff.max.ms": 100,
    }


def _producer_settings(run):
    return {
        "linger.ms": run.linger_ms,
        "batch.num.messages": run.records_per_batch,
        "compression.type": run.compression,
    }


@contextmanager
def _clients(run):
    transactional = {"transactional.id": run.name, "socket.timeout.ms": run.request_timeout_ms}
    producer = Producer(_settings(run) | _producer_settings(run) | transactional)
    _retried(producer.init_transactions)
    group = {"group.id": run.name, "auto.offset.reset": "earliest", "enable.auto.commit": False}
    with closing(Consumer(_settings(run) | group | {"fetch.wait.max.ms": 50})) as consumer:
        yield producer, consumer


def _is_done(run, consumer):
    committed = consumer.committed([TopicPartition(run.orders, partition) for partition in PARTITIONS], TIMEOUT_S)
    return all(each.offset == ORDERS_PER_PARTITION for each in committed)


def _retried(call, *arguments):
    while True:
        try:
            return call(*arguments, TIMEOUT_S)
        except KafkaException as error:
            if not error.args[0].retriable():
                raise
