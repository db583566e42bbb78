"""A running broker expires the versions whose records are gone, and upgrades long tables to compress their history."""

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from msgspec.structs import replace

from exactlog.broker import maintenance
from exactlog.broker.coordinator import groups, shard_runner
from exactlog.core.deltalog import compressed_format
from exactlog.core.deltalog.append_conditions import AppendConditions, Committed
from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.node import node as node_module
from exactlog.storage import partition_store
from exactlog.storage.deltalog.table_reader import open_table
from exactlog.testing import Broker
from tests.support.maintained_nodes import COMPACTED, SETTINGS, maintained
from tests.support.waiting import wait_until

RETAINED = {"segment.bytes": 200, "retention.bytes": 280}


async def trim(node):
    await node.clean()
    await node.retain()
    await node.sweep()
    await node.retain()


def delta_log_names(node):
    return node.node.filesystem.list_names(f"{node.partition.directory}/_delta_log")


@pytest.mark.parametrize("config", [RETAINED, COMPACTED], ids=["retention", "compaction"])
async def test_delta_log_stays_flat_and_expired_versions_raise_an_error(tmp_path, config):
    async with maintained(tmp_path, config) as node:
        for _ in range(3):
            await node.write_rounds(15)
            await trim(node)
            assert len(delta_log_names(node)) < 25
        oldest, records = node.table().oldest_version, node.records()
        assert oldest == node.metric("delta_versions_expired_total") >= 70
        with pytest.raises(VersionExpiredError) as raised:
            node.records(as_of_version=oldest - 1)
        assert raised.value.oldest == oldest
        assert await node.findings() == set()
    async with maintained(tmp_path, filesystem=node.node.filesystem) as node:
        assert node.records() == records
        await node.write_rounds(15)
        await trim(node)
        assert node.table().oldest_version > oldest


async def test_versions_are_kept_while_their_records_or_files_exist(tmp_path):
    async with maintained(tmp_path, {"segment.bytes": 200}) as node:
        await node.write_rounds(25)
        await trim(node)
        node.partition.move_log_start(24)
        await node.published()
        await node.retain()
        assert node.table().oldest_version == 0
        await trim(node)
        assert node.table().oldest_version == 20
        assert next(node.table().read_stored()).delta_version == 25


@pytest.mark.parametrize(("retention_ms", "oldest"), [(-1, 0), (60_000, 20)])
async def test_retention_of_versions_keeps_them_longer(tmp_path, retention_ms, oldest):
    async with maintained(tmp_path, RETAINED, settings={"delta.versions.retention.ms": retention_ms}) as node:
        await node.write_rounds(12)
        node.clock.time_ms += 1
        await node.write_rounds(12)
        await trim(node)
        assert node.table().oldest_version == 0
        node.clock.time_ms += 59_999
        await node.retain()
        assert node.table().oldest_version == oldest


@pytest.mark.parametrize(("version", "is_torn"), [(17, True), (20, True), (20, False)])
async def test_versions_still_expire_after_a_power_cut_lost_a_commit_file(
    tmp_path, monkeypatch, caplog, version, is_torn
):
    monkeypatch.setattr(node_module, "note_boot", lambda _, leader_epoch: leader_epoch)  # Each startup is a reboot.
    unsynced = {"flush.mode": "none"}
    async with maintained(tmp_path, RETAINED, settings=unsynced) as node:
        await node.write_rounds(10)
        await node.partition.background.wait()
        records, disk = node.records(), node.node.filesystem
    path = f"{node.partition.directory}/_delta_log/{version:020d}.json"
    disk.open(path).truncate(0) if is_torn else disk.remove(path)
    async with maintained(tmp_path, filesystem=disk, settings=unsynced) as node:
        assert node.records() == records
        node.partition.move_log_start(18)
        await node.published()
        assert await node.findings() == {"versions-lost", "segment-removed"}
        await node.sweep()
        await node.write_rounds(15)
        await node.retain()
        await trim(node)
        assert node.table().oldest_version == 40
        assert len(delta_log_names(node)) < 25
        assert await node.findings() == set()
    assert [record for record in caplog.records if record.levelname == "ERROR"] == []


async def test_reader_steps_over_a_version_that_has_only_a_checkpoint(tmp_path):
    async with maintained(tmp_path, settings={"flush.mode": "none"}) as node:
        await node.write_rounds(4)
        await node.clean()
        await node.sweep()
        await node.write_rounds(4)
        await node.partition.background.wait()
        node.node.filesystem.remove(f"{node.partition.directory}/_delta_log/{15:020d}.json")
        assert [each.delta_version for each in node.table().read_stored()][-6:] == [13, 14, None, 16, 17, 18]
        with pytest.raises(VersionExpiredError) as raised:
            node.records(as_of_version=8)
        assert raised.value.oldest == 9


async def test_idempotency_key_outlives_its_records_and_its_version(tmp_path):
    async def append(node):
        batch = build_batch([NewRecord(b"paid", b"a")])
        conditions = AppendConditions(txn_id="payment", payload_crc="0000abcd")
        outcome = node.partition.append_conditional(decode_header(batch), memoryview(batch), conditions, now_ms=0)
        await node.published()
        return outcome.version, outcome.offset_start, isinstance(outcome, Committed)

    async with maintained(tmp_path) as node:
        assert await append(node) == (1, 0, True)
        await node.write_rounds(15)
        await trim(node)
        assert node.table().oldest_version > 1
    async with maintained(tmp_path, filesystem=node.node.filesystem) as node:
        assert await append(node) == (1, 0, True)
        assert node.partition.high_watermark == 31


async def test_table_of_format_1_is_compressed_only_after_its_upgrade(tmp_path, monkeypatch):
    def compressed(node):
        read = node.node.filesystem.read_file
        paths = [f"{node.partition.directory}/_delta_log/{name}" for name in delta_log_names(node)]
        return {path.split(".")[-2] for path in paths if read(path).startswith(b"\x1f\x8b")}

    monkeypatch.setattr(partition_store, "FORMAT_VERSION", 1)
    monkeypatch.setattr(compressed_format, "BLOCK_BYTES", 1_000)
    monkeypatch.setattr(maintenance, "PACK_VERSIONS", 20)
    async with maintained(tmp_path, {"segment.bytes": 200}) as node:
        await node.write_rounds(9)
        await node.retain()
        await node.write_rounds(1)
        await node.partition.background.wait()
        assert (node.table().metadata.format_version, compressed(node)) == (1, set())
        await node.retain()
        await node.write_rounds(5)
        assert await node.findings() == set()
        assert (node.table().metadata.format_version, compressed(node)) == (2, {"checkpoint", "compacted"})
    async with maintained(tmp_path, filesystem=node.node.filesystem) as node:
        assert [commit.version for commit in node.table().versions()] == list(range(32))


@pytest.mark.slow
def test_internal_topics_keep_a_bounded_number_of_files(tmp_path, monkeypatch):
    settings = node_module.NodeSettings
    monkeypatch.setattr(node_module, "NodeSettings", lambda **values: replace(settings(**values), pack_versions=10))
    monkeypatch.setattr(shard_runner, "COORDINATOR_LOG_BYTES_MAX", 2_000)
    monkeypatch.setattr(groups, "READER_GRACE_MS", 0)
    config = {**SETTINGS, "commit.engine": "files", "offsets.topic.segment.bytes": 1_000}
    with Broker(tmp_path, config={**config, "retention.check.interval.ms": 50}) as broker:
        broker.create_topic("t")
        servers = {"bootstrap.servers": broker.bootstrap_servers}
        producer, consumer = Producer({**servers, "transactional.id": "p"}), Consumer({**servers, "group.id": "g"})
        producer.init_transactions(60)
        for offset in range(1, 61):
            producer.begin_transaction()
            producer.send_offsets_to_transaction([TopicPartition("t", 0, offset)], consumer.consumer_group_metadata())
            producer.commit_transaction(60)
        for topic in ("__consumer_offsets", "__transaction_state"):
            directory = tmp_path / f"topic={topic}-part=0"
            wait_until(lambda directory=directory: len(list(directory.rglob("*"))) < 50)
            wait_until(lambda directory=directory: open_table(directory).oldest_version >= 60)
        broker.restart()
        assert consumer.committed([TopicPartition("t", 0)], timeout=60)[0].offset == 60
        consumer.close()
