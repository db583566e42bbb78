"""Blocks that are given their records, and the offsets that an aiokafka consumer starts from."""

import asyncio
from contextlib import closing
from unittest.mock import AsyncMock

import aiokafka
import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from exactlog.eos import (
    AbortableError,
    ConfigError,
    OutcomeUnknownError,
    RebalancedError,
    RetriableError,
    Transaction,
    transaction,
)
from tests.conformance.eos.client_adapters import ALL, PATIENCE_S, QUIET
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.xdist_group("kafka")

only_aiokafka = pytest.mark.parametrize("face", ["aiokafka"], indirect=True)
only_confluent = pytest.mark.parametrize("face", ["confluent-kafka"], indirect=True)
with_faults = pytest.mark.parametrize("broker_name", ["exactlog"])


async def read(consumer, count=6):
    if isinstance(consumer, Consumer):
        return await asyncio.to_thread(consumer.consume, count, PATIENCE_S)
    return [await consumer.getone() for _ in range(count)]


async def bill(shop, producer, consumer, orders, *, then=lambda: None, **options):
    async with transaction(producer, consumer, records=orders, **options) as txn:
        for order in orders:
            await txn.send(shop.invoices, order.value() if callable(order.value) else order.value)
        then()


def fail():
    raise ZeroDivisionError


@pytest.fixture
async def clients(shop):
    return await shop.producer(), await shop.consumer()


async def test_block_for_each_record_loses_none_after_a_failure(shop, clients):
    first, second, *rest = await read(clients[1])
    await bill(shop, *clients, [first])
    with pytest.raises(ZeroDivisionError):
        await bill(shop, *clients, [second], then=fail)

    for stale in (second, rest[0]):
        with pytest.raises(RebalancedError, match="before a rewind"):
            await bill(shop, *clients, [stale])
    await bill(shop, *clients, await read(clients[1], 5))

    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


async def test_send_without_await_aborts_the_block(shop, clients):
    with pytest.raises(ConfigError, match="never awaited"):
        async with transaction(*clients, records=await read(clients[1])) as txn:
            txn.send(shop.invoices, b"lost").close()
    await bill(shop, *clients, await read(clients[1]))

    assert shop.sent() == ALL


@only_aiokafka
async def test_commit_waits_for_a_send_in_another_task(shop, monkeypatch):
    producer = await shop.producer()
    send = producer.send

    async def slow_send(*arguments, **options):
        await asyncio.sleep(0.1)
        return await send(*arguments, **options)

    monkeypatch.setattr(producer, "send", slow_send)
    async with transaction(producer) as txn:
        sending = asyncio.create_task(txn.send(shop.invoices, b"0"))

    assert sending.done()
    assert shop.sent() == [b"0"]


async def test_mock_of_send_can_be_awaited():
    txn = AsyncMock(spec=Transaction)

    await txn.send("invoices")

    txn.send.assert_awaited_once_with("invoices")


@only_confluent
async def test_empty_poll_is_rejected(shop, clients):
    with pytest.raises(TypeError, match="poll"):
        await bill(shop, *clients, [None])


@only_aiokafka
@pytest.mark.parametrize("commits", [True, False])
async def test_aiokafka_seek_before_the_first_block_needs_a_commit(shop, clients, caplog, commits):
    consumer = clients[1]
    await read(consumer)
    await consumer.commit()
    await consumer.seek_to_beginning()
    if commits:
        await consumer.commit()

    await transaction(*clients, retries=1).run(lambda _: asyncio.sleep(0))

    assert shop.committed() == ([0, 0] if commits else [3, 3])
    assert ("was moved" in caplog.text) is not commits


async def test_repeated_records_are_rejected(shop, clients):
    orders = await read(clients[1])
    with pytest.raises(RebalancedError, match="twice"):
        await bill(shop, *clients, orders * 2)
    orders = await read(clients[1])
    await bill(shop, *clients, orders)

    with pytest.raises(RebalancedError, match="already committed"):
        await bill(shop, *clients, orders)

    assert shop.sent() == ALL


@only_confluent
async def test_records_that_the_body_adds_or_removes_are_committed(shop, clients):
    orders = await read(clients[1], 5)

    async with transaction(*clients, records=orders):
        orders[:] = await read(clients[1], 1)

    assert shop.committed() == [3, 3]


@only_aiokafka
async def test_result_of_getmany_is_accepted(shop, clients):
    orders = await clients[1].getmany(timeout_ms=PATIENCE_S * 1000, max_records=2)

    async with transaction(*clients, records=orders):
        pass

    assert max(shop.committed()) == 2


@only_confluent
async def test_error_event_is_rejected_before_the_body_runs(shop, clients):
    clients[1].subscribe([f"{shop.name}-missing"])
    event = await async_wait_until(lambda: clients[1].poll(0.1), accept=lambda each: each is not None and each.error())

    with pytest.raises(AbortableError, match="missing"):
        await bill(shop, *clients, [event], then=fail)


@only_confluent
@with_faults
async def test_block_that_cannot_begin_rewinds(shop, bootstrap, exactlog_faults):
    producer = Producer({"bootstrap.servers": bootstrap, **QUIET, "transactional.id": shop.name})
    consumer = await shop.consumer()
    orders = await read(consumer)

    with exactlog_faults.fail("InitProducerId", "COORDINATOR_LOAD_IN_PROGRESS"), pytest.raises(RetriableError):
        await bill(shop, producer, consumer, orders, timeout_ms=1_500)
    await bill(shop, producer, consumer, await read(consumer))

    assert shop.sent() == ALL


@only_confluent
@with_faults
async def test_consumer_that_is_kept_after_an_unknown_outcome_skips_nothing(shop, clients, exactlog_faults):
    producer, consumer = clients
    with exactlog_faults.drop("EndTxn"):
        with pytest.raises(OutcomeUnknownError):
            await bill(shop, producer, consumer, await read(consumer, 2), timeout_ms=2_000)
        producer = await shop.producer()

    with pytest.raises(RebalancedError):
        await bill(shop, producer, consumer, await read(consumer, 4))
    await bill(shop, producer, consumer, await read(consumer))

    assert shop.sent() == ALL


@only_confluent
@with_faults
async def test_first_abort_of_a_consumer_that_starts_at_the_end_skips_nothing(shop, exactlog_broker):
    producer = await shop.producer()
    with closing(
        Consumer({**exactlog_broker.client_config(), "group.id": shop.name, "enable.auto.commit": False})
    ) as consumer:
        consumer.subscribe([shop.orders])
        reading = asyncio.ensure_future(read(consumer, 1))
        await asyncio.to_thread(exactlog_broker.wait_for_assignment, shop.name)
        exactlog_broker.produce(shop.orders, "new")

        with pytest.raises(ZeroDivisionError):
            await bill(shop, producer, consumer, await reading, then=fail)
        await bill(shop, producer, consumer, await read(consumer, 1))

    assert shop.sent() == [b"new"]


def begin_committing(shop, bootstrap):
    """Return a producer whose open transaction commits two orders of each partition."""
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": f"{shop.name}-previous"})
    producer.init_transactions(PATIENCE_S)
    producer.begin_transaction()
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": shop.name})) as outsider:
        offsets = [TopicPartition(shop.orders, index, 2) for index in (0, 1)]
        producer.send_offsets_to_transaction(offsets, outsider.consumer_group_metadata(), PATIENCE_S)
    return producer


@only_aiokafka
async def test_aiokafka_start_from_unstable_offsets_is_corrected(shop, bootstrap):
    previous = begin_committing(shop, bootstrap)
    producer, consumer = await shop.producer(), await shop.consumer()
    assert [await consumer.position(each) for each in consumer.assignment()] == [0, 0]
    asyncio.get_running_loop().call_later(0.3, previous.commit_transaction, PATIENCE_S)

    await transaction(producer, consumer, retries=1).run(lambda txn: shop.work(txn, consumer, count=2))

    assert shop.sent() == [b"4", b"5"]


@only_aiokafka
async def test_aiokafka_new_assignment_waits_for_pending_offsets(shop, bootstrap, clients):
    await bill(shop, *clients, [])
    previous = begin_committing(shop, bootstrap)
    clients[1].subscribe([shop.orders])
    await async_wait_until(clients[1].assignment)

    assert await clients[1].getmany(timeout_ms=700) == {}
    previous.commit_transaction(PATIENCE_S)

    assert sorted(order.value for order in await read(clients[1], 2)) == [b"4", b"5"]


@only_aiokafka
@with_faults
async def test_aiokafka_block_does_not_commit_without_a_heartbeat(shop, clients, exactlog_faults):
    orders = await read(clients[1])

    with exactlog_faults.fail("Heartbeat", "NOT_COORDINATOR"), pytest.raises(RetriableError):
        await bill(shop, *clients, orders, timeout_ms=1_500)

    assert shop.sent() == []


@only_aiokafka
@with_faults
async def test_aiokafka_block_does_not_commit_a_position_again(shop, clients, exactlog_faults):
    await bill(shop, *clients, await read(clients[1]))

    with exactlog_faults.delay("TxnOffsetCommit", 0) as commits:
        async with transaction(*clients):
            pass

    assert commits.hits == 0


@only_aiokafka
async def test_unsupported_aiokafka_version_is_rejected_before_anything_is_sent(shop, clients, monkeypatch):
    records = await read(clients[1])
    monkeypatch.setattr(aiokafka, "__version__", "9.0.0")

    with pytest.raises(ConfigError, match=r"9\.0\.0"):
        await bill(shop, *clients, records)

    assert shop.sent() == []
