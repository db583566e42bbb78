"""Blocks whose consumer has skipped input, because it was deleted or because auto-commit has passed it."""

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog import client
from exactlog.eos import InputLostError, RebalancedError, transaction
from tests.conformance.eos.client_adapters import ALL, QUIET
from tests.conformance.eos.test_given_records import bill, fail, only_confluent, read, with_faults
from tests.http.support import with_client
from tests.support.waiting import wait_until

pytestmark = pytest.mark.xdist_group("kafka")


def trim(shop, offset):
    orders = client.TopicPartition(shop.orders, 0)
    with_client(shop.judge.bootstrap, lambda admin: admin.delete_records({orders: offset}))


async def order_in_transaction(shop, value):
    async with transaction(await shop.producer("-shop")) as txn:
        await txn.send(shop.orders, value, partition=0)


@pytest.fixture
async def clients(shop):
    """Clients that have processed partition 0 up to its last marker at offset 6, and so have already seen a gap."""
    for value in (b"a", b"b"):
        await order_in_transaction(shop, value)
    producer, consumer = await shop.producer(), await shop.consumer()
    await bill(shop, producer, consumer, await read(consumer, 8))
    return producer, consumer


async def delete_unread_record(shop, clients):
    """Delete the record at offset 7 while its block fails, so that the running consumer resets its offset."""
    shop.judge.fill(shop.orders, [b"deleted", b"kept"])
    with pytest.raises(ZeroDivisionError):
        await bill(shop, *clients, await read(clients[1], 2), then=lambda: trim(shop, 8) or fail())


@with_faults
async def test_deleted_input_stops_a_running_loop_until_the_loss_is_accepted(shop, clients):
    consumer = clients[1]
    await delete_unread_record(shop, clients)

    for _ in range(2):
        with pytest.raises(InputLostError, match="offsets 6 to 7") as raised:
            await bill(shop, *clients, await read(consumer, 1))
    assert not raised.value.retryable

    if isinstance(consumer, Consumer):
        consumer.commit(offsets=[TopicPartition(shop.orders, 0, 8)], asynchronous=False)
    else:
        await consumer.commit({min(consumer.assignment()): 8})
    await bill(shop, *clients, await read(consumer, 1))
    assert shop.sent() == [*ALL, b"a", b"b", b"kept"]


@pytest.mark.peer
@pytest.mark.parametrize("broker_name", ["apache-kafka"])
async def test_deleted_input_on_apache_kafka_warns_once(shop, clients, caplog):
    await delete_unread_record(shop, clients)

    await bill(shop, *clients, await read(clients[1], 1))

    assert caplog.text.count("offsets 6 to 7") == 1


@with_faults
async def test_loss_of_the_first_record_of_a_quiet_partition_is_reported(shop):
    trim(shop, 3)
    producer, consumer = await shop.producer(), await shop.consumer()
    await bill(shop, producer, consumer, await read(consumer, 3))
    await shop.face.leave(consumer)
    shop.judge.fill(shop.orders, [b"deleted", b"kept"])
    trim(shop, 4)
    consumer = await shop.consumer()

    with pytest.raises(InputLostError, match="offsets 3 to 3"):
        await bill(shop, producer, consumer, await read(consumer, 1))


async def test_records_that_are_deleted_after_they_were_read_are_no_loss(shop, clients):
    shop.judge.fill(shop.orders, [b"c", b"d"])
    orders = await read(clients[1], 2)
    trim(shop, 9)
    shop.judge.fill(shop.orders, [b"e"])
    orders += await read(clients[1], 1)

    for order in orders:
        await bill(shop, *clients, [order])

    assert shop.sent() == [*ALL, b"a", b"b", b"c", b"d", b"e"]


@pytest.fixture
def auto_committing(monkeypatch):
    """Return a function that creates a consumer whose auto-commit a block cannot see, as behind a wrapper."""
    monkeypatch.setattr("exactlog.eos.confluent_client.disarm_auto_commit", lambda _: False)
    return with_auto_commit


def with_auto_commit(shop, interval_ms=50):
    settings = {"group.id": shop.name, "auto.offset.reset": "earliest", "auto.commit.interval.ms": interval_ms}
    consumer = Consumer({"bootstrap.servers": shop.judge.bootstrap, **QUIET, **settings})
    shop.face.open.append(consumer)
    consumer.subscribe([shop.orders])
    return consumer


@only_confluent
@pytest.mark.parametrize("has_records", [True, False])
async def test_failed_block_reports_the_records_that_auto_commit_has_passed(shop, has_records, auto_committing):
    producer, consumer = await shop.producer(), auto_committing(shop, interval_ms=3_600_000)
    async with transaction(producer, consumer, records=await read(consumer)):
        pass
    shop.judge.fill(shop.orders, [b"late"])
    orders = await read(consumer, 1)

    async def fail_after_auto_commit():
        async with transaction(producer, consumer, records=orders if has_records else None):
            consumer.commit(asynchronous=False)  # as the timer does, which could otherwise strike the first block
            assert shop.committed() == [4, 3]
            fail()

    with pytest.raises(InputLostError) as raised:
        await fail_after_auto_commit()
    assert not raised.value.retryable
    assert raised.value.hint.endswith(f"run `exactlog group reset-offsets GROUP {shop.orders}:0 --to 3`")
    assert isinstance(raised.value.__context__, ZeroDivisionError)


@only_confluent
async def test_auto_commit_before_the_first_block_is_not_taken_for_a_rebalance(shop, auto_committing):
    producer, consumer = await shop.producer(), auto_committing(shop)
    orders = await read(consumer)
    wait_until(lambda: shop.committed() == [3, 3])

    with pytest.raises(InputLostError):
        await bill(shop, producer, consumer, orders)


@only_confluent
async def test_auto_commit_that_has_passed_only_processed_records_changes_no_error(shop, auto_committing):
    producer, consumer = await shop.producer(), auto_committing(shop, interval_ms=3_600_000)
    with pytest.raises(ZeroDivisionError):
        await bill(shop, producer, consumer, await read(consumer), then=fail)
    orders = await read(consumer)
    await bill(shop, producer, consumer, orders)
    consumer.commit(asynchronous=False)

    with pytest.raises(RebalancedError, match="already committed"):
        await bill(shop, producer, consumer, orders)
    assert shop.sent() == ALL


@only_confluent
async def test_offsets_of_a_successor_leave_an_expelled_members_error_retryable(shop, expel, auto_committing):
    producer, consumer = await shop.producer(), auto_committing(shop, interval_ms=3_600_000)

    async def lose_partitions_in_block():
        async with transaction(producer, consumer, records=await read(consumer)):
            expel(shop.name, consumer.memberid())
            successor = await shop.consumer()
            await bill(shop, await shop.producer("-successor"), successor, await read(successor))
            successor.commit(asynchronous=False)

    with pytest.raises(RebalancedError):
        await lose_partitions_in_block()
