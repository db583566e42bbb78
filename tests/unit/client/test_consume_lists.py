"""`consume_lists` against a broker: whole responses where possible, and single batches otherwise."""

import pytest

from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.client.ports import IsolationLevel
from exactlog.testing import Broker

PARTITION = TopicPartition("orders", 0)


@pytest.fixture
async def client():
    """A client of a topic whose batches have the offsets 0 to 1, 2, and 3 to 4."""
    with Broker(config={"in.memory": True}) as broker:
        broker.create_topic("orders", partitions=1)
        async with connect(f"kafka://{broker.bootstrap_servers}") as client:
            for count in (2, 1, 2):
                await client.produce("orders", [NewRecord(b"x")] * count, partition=0)
            yield client


async def offsets(client, start, end):
    lists = client.consume_lists({PARTITION: start}, ends={PARTITION: end}, isolation=IsolationLevel.READ_COMMITTED)
    return [[record.offset for record in records] async for _, records in lists]


async def test_consume_lists_joins_whole_batches_and_trims_the_others(client):
    assert await offsets(client, 0, 5) == [[0, 1, 2, 3, 4]]
    assert await offsets(client, 0, 3) == [[0, 1, 2]]
    assert await offsets(client, 1, 4) == [[1], [2], [3]]


async def test_consume_lists_hides_markers_and_aborted_records(client):
    producer = client.transactional_producer("writer")
    await producer.init()
    for end in (producer.commit, producer.abort):
        await producer.begin()
        await producer.produce("orders", [NewRecord(b"x")], partition=0)
        await end()

    assert await offsets(client, 5, 9) == [[5]]
