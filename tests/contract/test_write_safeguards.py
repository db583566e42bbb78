"""An embedded writer, which calls its broker without a request, meets the same limits as a served one."""

import asyncio
import shutil

import pytest

from exactlog.client import NewRecord, TopicPartition, connect
from exactlog.client.direct_appends import DirectlyAppended
from exactlog.core.protocol.messages.produce import DirectConditions
from exactlog.errors import ExactlogError
from exactlog.log import open_partition
from exactlog.node.config import load_config
from exactlog.node.direct_log import DirectLog
from exactlog.node.node import Node
from exactlog.storage.fs.disk_reserve import DiskReserve
from exactlog.testing import Broker
from exactlog.wal import Wal
from tests.support.waiting import async_wait_until

VALID = NewRecord(b"value", b"key")
RECORD_RULES = {
    "size": ({"max.message.bytes": "500"}, NewRecord(bytes(500), b"key")),
    "key": ({"cleanup.policy": "compact"}, NewRecord(b"value")),
    "past": ({"message.timestamp.before.max.ms": "3600000"}, NewRecord(b"value", timestamp_ms=1)),
    "future": ({}, NewRecord(b"value", timestamp_ms=2**50)),
}


class Writer:
    """Makes the direct appends of the WAL and the event journal."""

    def __init__(self, node, client, direct, identity):
        self.node = node
        self.client = client
        self._direct = direct
        self._identity = {"producer_id": identity.producer_id, "producer_epoch": identity.producer_epoch}

    async def stores(self, topic, record):
        """Try an append whose conditions hold, and return whether the log has grown."""
        await self.node.services.topics.open(topic, 0)
        log = self.node.services.topics.open_partition(topic, 0)
        end = log.next_offset
        result = await self._append(topic, record, expected_offset=end, log_token=0)
        if result is not None:
            result = await self._append(topic, record, expected_offset=end, log_token=result.log_token)
        assert isinstance(result, DirectlyAppended) == (log.next_offset > end)
        return log.next_offset > end

    async def _append(self, topic, record, **conditions):
        conditions = DirectConditions(**self._identity, **conditions)
        return await self._direct.append(TopicPartition(topic, 0), [record], conditions)


@pytest.fixture
async def node(request, tmp_path):
    settings = {"data.dir": str(tmp_path), "port": "0", **getattr(request, "param", {})}
    started = Node(load_config(overrides=settings.items()))
    await started.start()
    yield started
    await started.stop()


@pytest.fixture(params=["embedded", "served"])
async def writer(request, node):
    async with connect(node.bootstrap_servers) as client:
        identity = await client.fence_producers("owner", timeout_ms=60_000)
        source = DirectLog(node) if request.param == "embedded" else client
        yield Writer(node, client, source.direct_writer("owner"), identity)


@pytest.mark.parametrize("rule", RECORD_RULES)
async def test_record_that_breaks_a_rule_of_its_topic_is_not_stored(writer, rule):
    config, invalid = RECORD_RULES[rule]
    await writer.client.create_topic("t", config=config)
    assert not await writer.stores("t", invalid)
    assert await writer.stores("t", VALID)


def test_table_without_its_broker_applies_the_same_rules_for_records(tmp_path):
    with Broker(tmp_path) as broker:
        for rule, (config, _) in RECORD_RULES.items():
            broker.create_topic(rule, config=config)
    for rule, (_, invalid) in RECORD_RULES.items():
        with open_partition(tmp_path / f"topic={rule}-part=0") as table:
            with pytest.raises(ExactlogError):
                table.append([invalid])
            assert table.append([VALID]).offset_start == 0


@pytest.mark.parametrize("node", [{"schema.registry.enable": "true", "http.port": "0"}], indirect=True)
async def test_record_without_a_required_schema_is_not_stored(writer):
    for part in ("key", "value"):
        await writer.client.create_topic(part, config={f"confluent.{part}.schema.validation": True})
        assert not await writer.stores(part, VALID)


async def test_internal_topic_is_not_written(writer):
    assert not await writer.stores("__transaction_state", VALID)


@pytest.mark.parametrize("kind", ["embedded", "served"])
async def test_wal_write_waits_at_the_disk_reserve_until_there_is_room(node, tmp_path_factory, monkeypatch, kind):
    directory = tmp_path_factory.mktemp("wal")
    usage, admit, rejections = shutil.disk_usage(directory), DiskReserve.admit, []

    def measure_and_admit(reserve, size_bytes):
        reserve.measure()  # This spares the wait for its timer.
        shortage = admit(reserve, size_bytes)
        rejections.append(shortage is not None)
        return shortage

    async with Wal.open(f"embedded:{directory}" if kind == "embedded" else node.bootstrap_servers) as wal:
        region = await wal.open_region(1, create=True)
        await region.write(1, [b"before"])
        monkeypatch.setattr(DiskReserve, "admit", measure_and_admit)
        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage._replace(free=1024**2))
        writing = asyncio.ensure_future(region.write(1, [b"after"]))
        await async_wait_until(lambda: writing.done() or sum(rejections) >= 3)
        assert not writing.done()

        monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)
        await writing
        assert [entry.payload async for entry in region.scan()] == [b"before", b"after"]


async def test_embedded_wal_that_starts_at_the_disk_reserve_can_mark_and_clean(tmp_path, monkeypatch):
    async with Wal.open(f"embedded:{tmp_path}") as wal:
        region = await wal.open_region(1, create=True)
        await region.write(1, [b"flushed", b"needed"])
    nearly_full = shutil.disk_usage(tmp_path)._replace(free=1024**2)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: nearly_full)

    async with Wal.open(f"embedded:{tmp_path}") as wal:
        region = await wal.open_region(1)
        await region.mark_deleted(1, 1, durable=True)
        assert (await region.clean()).log_start == 1
        assert [entry.payload async for entry in region.scan()] == [b"needed"]
