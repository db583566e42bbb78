"""Direct appends: their fencing, their view of other writers, and their outcome when the disk fails."""

import asyncio
import errno

import pytest

from exactlog.client import NewRecord, OutcomeUnknownError, TopicPartition, connect
from exactlog.node.config import load_config
from exactlog.node.direct_log import DirectLog
from exactlog.node.node import Node
from exactlog.testing import FailingFilesystem

PARTITION = TopicPartition("t", 0)


class Embedded:
    """A node on a failing disk, with a client and an initialised transactional producer."""

    async def start(self, tmp_path):
        self.disk = FailingFilesystem()
        config = load_config(overrides=[("data.dir", str(tmp_path)), ("port", "0")], overrides_from="the test")
        self.node = Node(config, filesystem=self.disk)
        await self.node.start()
        self.direct, self.client = DirectLog(self.node), connect(f"kafka://{self.node.bootstrap_servers}")
        await self.client.create_topic("t", partition_count=1)
        await self.client.produce("t", [NewRecord(b"first")], partition=0)
        self.producer = await self.producer_of("owner")

    async def producer_of(self, transactional_id):
        producer = self.client.transactional_producer(transactional_id)
        await producer.init()
        return producer

    def append(self, *values):
        records = [NewRecord(value, timestamp_ms=self.direct.now_ms()) for value in values]
        return self.direct.append(PARTITION, records, "owner", self.producer.identity)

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
        append = log.append(b"a", b"b")
        waiting = asyncio.ensure_future(append.wait())
        await asyncio.to_thread(log.disk.wait_for_sync)
        assert not waiting.done()
        waiting.cancel()
    assert (await append.wait(), append.offset) == (True, 1)
    assert await log.values(3) == [b"first", b"a", b"b"]


async def test_producer_that_was_fenced_cannot_append(log):
    await log.producer_of("owner")
    assert log.append(b"zombie") is None
    assert log.direct.own_offsets(PARTITION).stop == 1


async def test_own_offsets_start_after_the_last_record_of_another_writer(log):
    await log.append(b"a", b"b").wait()
    assert log.direct.own_offsets(PARTITION) == range(1, 3)
    await log.client.produce("t", [NewRecord(b"other")], partition=0)
    await log.append(b"c").wait()
    assert log.direct.own_offsets(PARTITION) == range(4, 5)


async def test_open_transaction_large_batch_and_recreated_topic_need_a_transaction(log):
    assert log.append(bytes(2_000_000)) is None
    other = await log.producer_of("other")
    await other.begin()
    await other.produce("t", [NewRecord(b"open")], partition=0)
    assert log.append(b"a") is None
    await other.abort()
    await log.client.delete_topic("t")
    await log.client.create_topic("t", partition_count=1)
    await log.node.services.topics.open("t", 0)
    assert log.append(b"a") is None


async def test_append_that_the_disk_rejects_is_reported_as_not_written(log):
    with log.disk.fail("write_at", path_pattern="*topic=t-*.log", error=errno.ENOSPC, times=None):
        assert await log.append(b"lost").wait() is False
    own = log.direct.own_offsets(PARTITION)
    assert (own.start, own.stop) == (1, 1)
    assert await log.append(b"kept").wait()
    assert await log.values(2) == [b"first", b"kept"]


async def test_append_whose_sync_fails_has_an_unknown_outcome(log):
    log.disk.fail("sync_data", "sync", times=None)
    with pytest.raises(OutcomeUnknownError, match="sync"):
        await log.append(b"a").wait()
    assert log.append(b"b") is None
