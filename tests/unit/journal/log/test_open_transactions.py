"""A blocked process aborts a journal transaction only if its writer seems to be dead."""

from uuid import uuid4

import pytest

from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.journal.log.open_transactions import OpenTransactions


class Blocked:
    """A partition with one open transaction, and the process that it blocks."""

    async def start(self, client, transactional_id=None):
        self.partition = TopicPartition(f"blocked-{uuid4()}", 0)
        self.watcher = OpenTransactions(client, abandoned_after_ms=3_000)
        await client.create_topic(self.partition.topic, partitions=1)
        self.producer = client.transactional_producer(transactional_id or self.watcher.own_id)
        await self.producer.begin()
        await self.write()
        assert not await self.watcher.is_stable(self.partition, 1)
        return self

    async def write(self):
        await self.producer.produce(self.partition.topic, [NewRecord(b"x")], partition=0)

    async def pass_seconds(self, seconds):
        """Check the transaction once for each second, without waiting."""
        for _ in range(seconds):
            blocker = self.watcher._blockers[self.partition]
            blocker.active_at -= 1.001
            blocker.checked_at -= 1.001
            await self.watcher.is_stable(self.partition, 1)


@pytest.fixture
async def client(log_url):
    async with connect(log_url) as connected:
        yield connected


async def test_transaction_is_aborted_only_after_it_has_stopped_growing(client):
    name = f"exactlog-journals-{uuid4()}"
    blocked = await Blocked().start(client, name)
    for _ in range(5):
        await blocked.pass_seconds(1)
        await blocked.write()
    assert (await client.describe_transaction(name)).is_open

    await blocked.pass_seconds(4)
    assert await blocked.watcher.is_stable(blocked.partition, 1)


@pytest.mark.parametrize("transactional_id", ["explicit", None], ids=["explicit", "own"])
async def test_transaction_with_an_explicit_id_or_of_this_process_is_not_aborted(client, transactional_id):
    blocked = await Blocked().start(client, transactional_id)
    await blocked.pass_seconds(5)
    await blocked.producer.commit()
    assert await blocked.watcher.becomes_stable(blocked.partition, 1, wait_ms=30_000)
