"""`transaction` with lost responses, forced rebalances and broker crashes."""

import asyncio

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.eos import FatalError, OutcomeUnknownError, RebalancedError, RetriableError, transaction
from exactlog.testing import Broker
from tests.conformance.eos.client_adapters import ALL, FACES, PATIENCE_S, Judge
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.xdist_group("kafka")


@pytest.fixture(params=["exactlog"])
def broker_name(request):
    """Use only exactlog, because Apache Kafka has no fault injection."""
    return request.param


@pytest.mark.sample(1)
async def test_commit_with_a_lost_response_is_applied_once(shop, exactlog_faults):
    producer, consumer = await shop.producer(), await shop.consumer()

    with exactlog_faults.drop_response("EndTxn", transactional_id=shop.name, times=2) as fault:
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)

    assert fault.hits == 2
    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


@pytest.mark.sample(1)
@pytest.mark.parametrize("is_committed", [False, True])
async def test_commit_without_any_response_is_unknown_and_offsets_show_the_outcome(shop, exactlog_faults, is_committed):
    producer, consumer = await shop.producer(), await shop.consumer()
    read = []

    async def commit():
        async with transaction(producer, consumer, timeout_ms=2_000) as txn:
            read.extend(await shop.work(txn, consumer))

    order = exactlog_faults.drop_response if is_committed else exactlog_faults.drop
    with order("EndTxn", transactional_id=shop.name):
        with pytest.raises(OutcomeUnknownError):
            await commit()
        await shop.face.leave(consumer)
        heir = await shop.producer()
    assert shop.committed() == ([3, 3] if is_committed else [-1001, -1001])

    if not is_committed:
        successor = await shop.consumer()
        async with transaction(heir, successor) as txn:
            await shop.work(txn, successor)
    assert shop.sent() == ALL


@pytest.mark.sample(1)
async def test_offset_commit_with_a_lost_response_is_applied_once(shop, exactlog_faults):
    producer, consumer = await shop.producer(), await shop.consumer()

    with exactlog_faults.drop_response("TxnOffsetCommit", group_id=shop.name, times=1) as fault:
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)

    assert fault.hits == 1
    assert shop.sent() == ALL
    assert shop.committed() == [3, 3]


@pytest.mark.sample(1)
async def test_forced_rebalance_prevents_the_commit(shop, exactlog_faults):
    producer, consumer = await shop.producer(), await shop.consumer()

    async def share():
        async with transaction(producer, consumer) as txn:
            await shop.work(txn, consumer)
            before = await txn._client.membership()
            exactlog_faults.rebalance(shop.name)
            while await txn._client.membership() == before:
                await shop.face.take_part(consumer)

    with pytest.raises(RebalancedError):
        await share()

    assert shop.sent() == []


@pytest.mark.sample(2)
@pytest.mark.parametrize("moment", ["before the end", "after it"])
@pytest.mark.parametrize("face_name", FACES)
async def test_broker_crash_loses_and_duplicates_no_record(face_name, moment):
    with Broker(config={"flush.mode": "commit"}) as broker:
        judge = Judge(broker.bootstrap_servers)
        judge.create_topic("orders", partitions=2)
        judge.create_topic("invoices")
        judge.fill("orders", ALL, partitions=2)
        face = FACES[face_name](broker.bootstrap_servers)
        producer, consumer = await face.producer("billing"), await face.consumer("billing", "orders")

        async def work(txn):
            for record in await face.read(consumer, 6):
                await txn.send("invoices", record.value)
                txn.use_offsets({("orders", record.partition): record.offset + 1})
            await txn._client.deliver(timeout_s=PATIENCE_S)
            if moment == "before the end":
                await asyncio.to_thread(restart, broker)

        try:
            while judge.committed("billing", "orders", partitions=2) != [3, 3]:
                try:
                    await transaction(producer, consumer, retries=20).run(work)
                except FatalError:  # the transaction did not survive the restart
                    producer = await face.producer("billing")
        finally:
            await face.close()
        if moment == "after it":
            restart(broker)

        assert judge.values("invoices") == ALL


def restart(broker):
    broker.kill()
    broker.restart()


async def publish(producer, topic, value, *, timeout_ms=30_000, error=None):
    async with transaction(producer, timeout_ms=timeout_ms) as txn:
        await txn.send(topic, value)
        await txn._client.deliver(timeout_s=PATIENCE_S)
        if error is not None:
            raise error


@pytest.mark.parametrize(
    ("error", "failure", "stored"),
    [(None, OutcomeUnknownError, [b"after", b"during"]), (ValueError(), FatalError, [b"after"])],
    ids=["commit", "abort"],
)
async def test_block_without_a_consumer_completes_the_end_that_timed_out(shop, exactlog_faults, error, failure, stored):
    producer = await shop.producer()

    with exactlog_faults.fail("EndTxn", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, transactional_id=shop.name):
        with pytest.raises(failure):
            await publish(producer, shop.invoices, b"during", timeout_ms=1_000, error=error)
        with pytest.raises(RetriableError):
            await publish(producer, shop.invoices, b"still down", timeout_ms=500)
    await publish(producer, shop.invoices, b"after")

    assert shop.sent() == stored


@pytest.mark.parametrize("face", ["confluent-kafka"], indirect=True)
async def test_block_aborts_the_earlier_commit_that_the_broker_rejects_in_the_end(shop, exactlog_faults):
    producer = await shop.producer()
    busy = exactlog_faults.fail("EndTxn", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, transactional_id=shop.name)
    with busy:
        with pytest.raises(OutcomeUnknownError):
            await publish(producer, shop.invoices, b"during", timeout_ms=1_000)
        rejection = exactlog_faults.fail("EndTxn", ErrorCode.UNKNOWN_SERVER_ERROR, transactional_id=shop.name, times=1)

    await publish(producer, shop.invoices, b"after")

    assert rejection.hits == 1
    assert shop.sent() == [b"after"]


@pytest.mark.sample(1)
async def test_block_with_a_consumer_does_not_complete_the_commit_that_timed_out(shop, exactlog_faults):
    producer, consumer = await shop.producer(), await shop.consumer()

    with exactlog_faults.fail("EndTxn", ErrorCode.COORDINATOR_LOAD_IN_PROGRESS, transactional_id=shop.name):
        with pytest.raises(OutcomeUnknownError):
            await publish(producer, shop.invoices, b"during", timeout_ms=1_000)
        with pytest.raises(FatalError):
            async with transaction(producer, consumer):
                pytest.fail("the block began")


@pytest.mark.parametrize("face", ["confluent-kafka"], indirect=True)
async def test_block_leaves_a_transaction_that_the_application_opened_itself(shop):
    producer = await shop.producer()
    producer.begin_transaction()
    producer.produce(shop.invoices, b"own")

    with pytest.raises(FatalError):
        await publish(producer, shop.invoices, b"block")
    producer.commit_transaction(PATIENCE_S)

    assert shop.sent() == [b"own"]


@pytest.mark.parametrize("face", ["confluent-kafka"], indirect=True)
@pytest.mark.parametrize("is_stored", [True, False])
async def test_block_after_an_abort_of_an_unacknowledged_record_is_stored(shop, exactlog_faults, is_stored):
    producer = await shop.producer()
    await publish(producer, shop.invoices, b"before")

    async def abort_after_a_request():
        async with transaction(producer) as txn:
            await txn.send(shop.invoices, b"aborted")
            await async_wait_until(lambda: fault.hits)
            raise ValueError

    order = exactlog_faults.fail_after if is_stored else exactlog_faults.fail
    with order("Produce", ErrorCode.REQUEST_TIMED_OUT, topic=shop.invoices) as fault, pytest.raises(ValueError):
        await abort_after_a_request()
    await transaction(producer, retries=1).run(lambda txn: txn.send(shop.invoices, b"after"))

    assert shop.sent() == [b"after", b"before"]


@pytest.mark.parametrize("face", ["confluent-kafka"], indirect=True)
async def test_abort_of_many_queued_records_does_not_fail_the_next_block(shop):
    producer = await shop.producer()

    async def abort_many():
        async with transaction(producer) as txn:
            for _ in range(5_000):
                await txn.send(shop.invoices, b"aborted")
            raise ValueError

    with pytest.raises(ValueError):
        await abort_many()
    await publish(producer, shop.invoices, b"after")

    assert shop.sent() == [b"after"]
