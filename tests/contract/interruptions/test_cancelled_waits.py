"""Calls that are cancelled while they wait for the broker or for the application."""

import asyncio
from contextlib import aclosing
from uuid import uuid4

import pytest

from exactlog.client import ClientSettings, NewRecord, connect
from exactlog.core.model.ids import TopicPartition
from exactlog.core.protocol.api_keys import ApiKey
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.contract.interruptions.async_handles import ClientBlocks
from tests.support.cancelling import cancel_after
from tests.support.sent_requests import recorded_requests
from tests.support.waiting import async_wait_until

HOUR_MS = 3_600_000
LONG_FETCHES = ClientSettings(fetch_wait_ms_max=HOUR_MS, deadline_ms=2 * HOUR_MS)


@pytest.fixture
def count_sent(monkeypatch):
    requests = recorded_requests(monkeypatch)
    return lambda api_key: sum(request.api_key == api_key for request in requests)


async def first_value(records):
    async with aclosing(records):
        return (await anext(records)).record.value


async def test_cancelled_long_fetch_disturbs_neither_an_earlier_nor_a_later_one(broker, count_sent):
    topics, reads = [uuid4().hex for _ in range(3)], []
    async with connect(broker.bootstrap_servers, LONG_FETCHES) as client:
        for topic in topics:
            broker.create_topic(topic)
            reads.append(asyncio.create_task(first_value(client.consume({TopicPartition(topic, 0): 0}))))
            await async_wait_until(lambda: count_sent(ApiKey.FETCH) == len(reads))
        assert await cancel_after(reads[1], 0)
        await client.produce(topics[2], [NewRecord(b"later")])
        await client.produce(topics[0], [NewRecord(b"earlier")])

        assert (await reads[0], await reads[2]) == (b"earlier", b"later")
        assert count_sent(ApiKey.FETCH) == 4


async def test_next_block_completes_the_commit_that_a_cancelled_one_has_left(broker, tmp_path, monkeypatch):
    monkeypatch.setattr("exactlog.client.wire.transactional_producer.END_GRACE_S", 0)
    row = ClientBlocks(broker.bootstrap_servers, tmp_path)
    async with row.opened():
        with broker.faults.delay("EndTxn", HOUR_MS) as fault:
            writing = asyncio.create_task(row.write(1))
            await async_wait_until(lambda: fault.hits)
            assert await cancel_after(writing, 0)
        await row.write(2)

    assert row.stored() == [1, 2]


async def test_join_continues_while_its_callers_time_out(broker, count_sent):
    topic = uuid4().hex
    broker.produce(topic, "one")
    async with connect(broker.bootstrap_servers) as client, client.join_group(topic, topic) as member:
        with broker.faults.delay("SyncGroup", HOUR_MS) as fault:
            reading = asyncio.create_task(first_value(member.records()))
            await async_wait_until(lambda: fault.hits)
            assert await cancel_after(reading, 0)

        assert await first_value(member.records()) == b"one"
        assert count_sent(ApiKey.SYNC_GROUP) == 1


async def test_member_continues_inside_a_batch_of_a_new_leader_epoch(tmp_path):
    with Broker(tmp_path) as broker:
        broker.produce("orders", "a")
        broker.restart()
        async with connect(broker.bootstrap_servers) as client, client.join_group("billing", "orders") as member:
            await client.produce("orders", [NewRecord(b"b"), NewRecord(b"c")])
            assert await first_value(member.records()) == b"a"
            async with aclosing(member.records()) as records:
                assert [(await anext(records)).record.value for _ in range(2)] == [b"a", b"b"]
            member.done()

            assert await first_value(member.records()) == b"c"


async def test_cancelled_close_unlocks_the_directory_although_an_apply_function_hangs(tmp_path, monkeypatch):
    monkeypatch.setattr("exactlog.wal.wal.CLOSE_GRACE_S", 0)
    has_begun, may_end = asyncio.Event(), asyncio.Event()

    async def apply(_sequence):
        has_begun.set()
        await may_end.wait()

    async with Wal.open(f"embedded:{tmp_path}") as wal:
        region = await wal.open_region(1, create=True)
        writing = asyncio.create_task(region.write(1, [b"a"], apply=apply))
        await has_begun.wait()
        assert await cancel_after(asyncio.create_task(wal.close()), 1)
    async with Wal.open(f"embedded:{tmp_path}") as wal:
        may_end.set()
        assert await (await wal.open_region(1)).sequence_num(1) == await writing
