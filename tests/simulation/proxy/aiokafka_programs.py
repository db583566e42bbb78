"""The programs on aiokafka. Each returns when all orders are committed, or raises to be started again."""

import asyncio
from contextlib import asynccontextmanager

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.errors import IllegalStateError

from exactlog.eos import AbortableError, RetriableError, transaction
from tests.simulation.proxy.run import ORDERS_PER_PARTITION, PARTITIONS, TIMEOUT_S, OwnAbortError


async def own_loop(run):
    """Use only the client's calls. Its commit ignores a rejected record, so the program awaits each delivery."""
    async with _fatal_state_as_error(), _clients(run) as (producer, consumer):
        consumer.assign([TopicPartition(run.orders, partition) for partition in PARTITIONS])
        while not await _is_done(run, consumer):
            if not (orders := await consumer.getmany(timeout_ms=200, max_records=run.batch_size())):
                continue
            attempt, outputs = run.next_attempt([order.value for each in orders.values() for order in each])
            await producer.begin_transaction()
            deliveries = [await producer.send(topic, value, partition=partition) for topic, partition, value in outputs]
            await asyncio.sleep(run.pause_s())
            try:
                run.maybe_abort()
            except OwnAbortError as error:
                await producer.abort_transaction()
                run.note_abort(attempt, error)
                await asyncio.gather(*deliveries)  # A rejected record leaves a gap in the producer's sequences.
                for partition, records in orders.items():
                    consumer.seek(partition, records[0].offset)
                continue
            await asyncio.gather(*deliveries)
            offsets = {partition: records[-1].offset + 1 for partition, records in orders.items()}
            await producer.send_offsets_to_transaction(offsets, run.name)
            await producer.commit_transaction()


async def block(run):
    async with _clients(run) as (producer, consumer):
        consumer.subscribe([run.orders])
        while not await _is_done(run, consumer):
            if not (orders := await consumer.getmany(timeout_ms=200, max_records=run.batch_size())):
                continue
            attempt, outputs = run.next_attempt([order.value for each in orders.values() for order in each])
            try:
                async with transaction(producer, consumer, records=orders, timeout_ms=TIMEOUT_S * 1_000) as txn:
                    for topic, partition, value in outputs:
                        await txn.send(topic, value, partition=partition)
                    await asyncio.sleep(run.pause_s())
                    run.maybe_abort()
            except (OwnAbortError, AbortableError, RetriableError) as error:
                run.note_abort(attempt, error)


@asynccontextmanager
async def _fatal_state_as_error():
    """A late InitProducerId fences the producer in the background. aiokafka's next call then fails an assertion."""
    try:
        yield
    except AssertionError as error:
        if not str(error).startswith("Invalid state transition TransactionState.FATAL_ERROR"):
            raise
        raise IllegalStateError(str(error)) from error


@asynccontextmanager
async def _clients(run):
    settings = {"bootstrap_servers": run.address, "client_id": run.name}
    producer = AIOKafkaProducer(
        **settings,
        transactional_id=run.name,
        request_timeout_ms=run.request_timeout_ms,
        linger_ms=run.linger_ms,
        compression_type="gzip" if run.compression == "gzip" else None,
    )
    consumer = AIOKafkaConsumer(
        **settings,
        group_id=run.name,
        auto_offset_reset="earliest",
        enable_auto_commit=False,
        isolation_level="read_committed",
        fetch_max_wait_ms=50,
    )
    async with producer, consumer:
        yield producer, consumer


async def _is_done(run, consumer):
    committed = [await consumer.committed(TopicPartition(run.orders, partition)) for partition in PARTITIONS]
    return all(offset == ORDERS_PER_PARTITION for offset in committed)
