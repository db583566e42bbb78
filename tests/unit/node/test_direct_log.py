"""Direct appends: their fencing, their view of other writers, and their outcome when the disk fails."""

import asyncio
import errno

import pytest

from exactlog.client import NewRecord, OutcomeUnknownError, TopicPartition, connect
from exactlog.client.direct_appends import DirectlyAppended, Outdated
from exactlog.client.ports import LATEST
from exactlog.core.protocol.messages.produce import DirectConditions
from exactlog.node.config import load_config
from exactlog.node.direct_log import DirectLog
from exactlog.node.node import Node
from exactlog.testing import FailingFilesystem
from tests.support.waiting import async_wait_until

PARTITION = TopicPartition("t", 0)


class Embedded:
    """A node on a failing disk, with a client and an initialised transactional producer."""

    async def start(self, tmp_path):
        self.disk = FailingFilesystem()
        config = load_config(overrides=[("data.dir", str(tmp_path)), ("port", "0")], overrides_from="the test")
        self.node = Node(config, filesystem=self.disk)
        await self.node.start()
        self.direct = DirectLog(self.node).direct_writer("owner")
        self.client = connect(f"kafka://{self.node.bootstrap_servers}")
        await self.client.create_topic("t", partitions=1)
        await self.client.produce("t", [NewRecord(b"first")], partition=0)
        self.producer = await self.producer_of("owner")
        self.token = 0
        self.token = (await self.append(b"learns the token", at=1)).log_token

    async def producer_of(self, transactional_id):
        producer = self.client.transactional_producer(transactional_id)
        await producer.init()
        return producer

    async def append(self, *values, at):
        identity = self.producer.identity
        conditions = DirectConditions(
            producer_id=identity.producer_id,
            producer_epoch=identity.producer_epoch,
            log_token=self.token,
            expected_offset=at,
        )
        return await self.direct.append(PARTITION, [NewRecord(value) for value in values], conditions)

    async def values(self, end):
        return [found.record.value async for found in self.client.consume({PARTITION: 0}, ends={PARTITION: end})]


@pytest.fixture
async def log(tmp_path):
    embedded = Embedded()
    await embedded.start(tmp_path)
    yield embedded
    await embedded.client.close()
    await embedded.node.stop()


async def test_append_is_acknowledged_only_after_its_sync_and_survives_a_cancelled_wait(log):
    with log.disk.syncs_held():
        waiting = asyncio.ensure_future(log.append(b"a", b"b", at=1))
        await asyncio.to_thread(log.disk.wait_for_sync)
        assert not waiting.done()
        waiting.cancel()
    assert (await log.direct.settle()).offset == 1
    assert await log.values(3) == [b"first", b"a", b"b"]


async def test_producer_that_was_fenced_cannot_append(log):
    await log.producer_of("owner")
    assert await log.append(b"zombie", at=1) is None
    assert log.node.services.topics.open_partition(*PARTITION).next_offset == 1


async def test_successor_reads_an_append_that_was_pending_when_it_took_the_id(log):
    async def take_over():
        await log.producer_of("owner")
        return (await log.client.list_offsets({PARTITION: LATEST}))[PARTITION].offset

    shard = log.node.services.transactions.find("owner").machine
    with log.disk.syncs_held():
        appending = asyncio.ensure_future(log.append(b"a", at=1))
        await asyncio.to_thread(log.disk.wait_for_sync)
        taking = asyncio.ensure_future(take_over())
        await async_wait_until(lambda: not shard.is_settled("owner"))
    assert ((await appending).offset, await taking) == (1, 2)


async def test_append_after_another_writer_returns_the_end_offset(log):
    await log.client.produce("t", [NewRecord(b"other")], partition=0)
    assert await log.append(b"early", at=1) == Outdated(log.token, 2, 2, has_open_transaction=False)
    assert (await log.append(b"a", at=2)).offset == 2


async def test_large_batch_needs_a_transaction_and_an_open_one_blocks_the_append(log):
    assert await log.append(bytes(2_000_000), at=1) is None
    other = await log.producer_of("other")
    await other.begin()
    await other.produce("t", [NewRecord(b"open")], partition=0)
    assert (await log.append(b"a", at=2)).has_open_transaction
    await other.abort()


async def test_recreated_topic_with_the_expected_end_rejects_the_append(log):
    await log.client.delete_topic("t")
    await log.client.create_topic("t", partitions=1)
    await log.client.produce("t", [NewRecord(b"of the new topic")], partition=0, acks=1)
    outdated = await log.append(b"a", at=1)
    assert (outdated.end_offset, outdated.log_token == log.token) == (1, False)


async def test_append_that_the_disk_rejects_is_reported_as_not_written(log):
    with log.disk.fail("write_at", path_pattern="*topic=t-*.log", error=errno.ENOSPC, times=None):
        assert await log.append(b"lost", at=1) is None
    log.token = (await log.append(b"after a rollback", at=1)).log_token
    assert isinstance(await log.append(b"kept", at=1), DirectlyAppended)
    assert await log.values(2) == [b"first", b"kept"]


async def test_append_whose_sync_fails_has_an_unknown_outcome(log):
    log.disk.fail("sync_data", "sync", times=None)
    with pytest.raises(OutcomeUnknownError, match="sync"):
        await log.append(b"a", at=1)
    assert await log.append(b"b", at=1) is None
