"""Threads and tasks that open blocks on one producer."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import Context

import pytest
from confluent_kafka import Producer

from exactlog.eos import ConfigError, RebalancedError, RetriableError, producer_turns, transaction, transaction_sync
from tests.conformance.eos import processors
from tests.conformance.eos.client_adapters import ALL
from tests.conformance.eos.processors import invoices
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("kafka")

broker = processors.broker


@pytest.fixture
def broker_name():
    return "exactlog"


@pytest.fixture
def producer(broker):
    return Producer({**broker.client_config(), "transactional.id": "shop", "log_level": 0})


def publish(producer, value, **options):
    with transaction_sync(producer, **options) as txn:
        txn.send("invoices", value)


async def publish_async(producer, value, topic="invoices", **options):
    async with transaction(producer, **options) as txn:
        await txn.send(topic, value)


def test_threads_take_turns_and_an_abort_affects_only_its_own_block(broker, producer):
    def request(number):
        with suppress(ZeroDivisionError), transaction_sync(producer) as txn:
            txn.send("invoices", str(number))
            time.sleep(0.005)
            _ = 1 / (number % 4)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(request, range(12)))

    assert sorted(map(int, invoices(broker))) == [1, 2, 3, 5, 6, 7, 9, 10, 11]


async def test_tasks_take_turns_without_holding_threads(shop):
    producer = await shop.producer()
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))

    await asyncio.gather(*(publish_async(producer, each, shop.invoices) for each in ALL))

    assert shop.sent() == ALL


async def test_async_block_commits_while_waiting_blocks_fill_the_default_executor(broker, producer):
    loop = asyncio.get_running_loop()
    loop.set_default_executor(ThreadPoolExecutor(1))

    async with transaction(producer) as txn:
        waiting = loop.run_in_executor(None, publish, producer, "second")
        await txn.send("invoices", "first")
    await waiting

    assert invoices(broker) == [b"first", b"second"]


async def test_waits_that_time_out_or_are_cancelled_leave_the_producer_usable(broker, producer):
    async with transaction(producer) as txn:
        cancelled = asyncio.create_task(publish_async(producer, "cancelled"))
        patient = asyncio.create_task(publish_async(producer, "second"))
        with pytest.raises(RetriableError):
            await asyncio.create_task(publish_async(producer, "late", timeout_ms=10))
        with pytest.raises(RetriableError):
            await asyncio.to_thread(publish, producer, "late", timeout_ms=10)
        cancelled.cancel()
        await txn.send("invoices", "first")
    await patient

    assert invoices(broker) == [b"first", b"second"]


def test_block_that_could_never_get_its_turn_is_rejected_and_the_open_one_commits(broker, producer):
    async def blocking_task():
        publish(producer, "blocking")

    async def in_a_task():
        async with transaction(producer) as txn:
            with pytest.raises(ConfigError):
                await publish_async(producer, "nested")
            with pytest.raises(ConfigError):
                await asyncio.create_task(blocking_task())
            await txn.send("invoices", "second")

    with transaction_sync(producer) as txn:
        txn.send("invoices", "first")
        with pytest.raises(ConfigError), txn:
            pass
        with pytest.raises(ConfigError):
            asyncio.run(publish_async(producer, "nested"))
    asyncio.run(in_a_task())

    assert invoices(broker) == [b"first", b"second"]


def test_another_request_on_a_reused_thread_waits(producer):
    with transaction_sync(producer), pytest.raises(RetriableError):
        Context().run(publish, producer, "late", timeout_ms=10)


async def test_blocking_block_precedes_the_waiting_tasks_of_its_own_thread(broker, producer):
    first = await asyncio.to_thread(transaction_sync(producer).__enter__)
    waiting = asyncio.create_task(publish_async(producer, "task"))
    await asyncio.sleep(0)
    first.send("invoices", "first")

    def end_first():
        wait_until(lambda: len(producer_turns._queues[id(producer)]) == 3)
        first.__exit__(None, None, None)

    ending = asyncio.get_running_loop().run_in_executor(None, end_first)
    publish(producer, "blocking")
    await asyncio.gather(waiting, ending)

    assert invoices(broker) == [b"first", b"blocking", b"task"]


def test_ended_block_cannot_send_into_the_next_one(broker, producer):
    with transaction_sync(producer) as ended:
        pass
    with transaction_sync(producer), pytest.raises(ConfigError):
        ended.send("invoices", "late")

    assert invoices(broker) == []


@pytest.mark.sample(1)
async def test_overlap_with_a_consumer_is_rejected_and_its_records_are_read_again(shop):
    producer, consumer = await shop.producer(), await shop.consumer()

    async def commit_positions():
        async with transaction(producer, consumer):
            pass

    await shop.face.read(consumer, len(ALL))
    async with transaction(producer):
        with pytest.raises(ConfigError):
            await asyncio.create_task(commit_positions())
    with pytest.raises(RebalancedError):
        await commit_positions()
    async with transaction(producer, consumer) as txn:
        await shop.work(txn, consumer)
        with pytest.raises(ConfigError):
            await asyncio.create_task(publish_async(producer, b"other", shop.invoices))

    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]
