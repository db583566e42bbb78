"""Random appends, transactions, deletions and crashes around a running log cleaner, checked against a plain list."""

import asyncio
import threading
from random import Random
from typing import NamedTuple

import pytest

from exactlog.broker.coordinator.transaction_orphans import Orphans
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.control_record_format import TransactionMarker, decode_marker_batch
from exactlog.core.record.record_format import decode_records
from exactlog.node import node as node_module
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.partition.waiters import await_callback
from exactlog.storage.verify.data_directory import verify_partition
from exactlog.storage.verify.findings import Severity
from exactlog.testing import FailingFilesystem
from exactlog.testing.fs.operation_log import STEPS
from tests.support.compacted_tables import NOW_MS
from tests.support.maintained_nodes import NAME, maintained

CONFIG = {
    "cleanup.policy": "compact,delete",
    "segment.bytes": 400,
    "retention.ms": -1,
    "delete.retention.ms": 1_500,
    "max.compaction.lag.ms": 2_000,
}
MODES = [{"commit.engine": "journal"}, {"commit.engine": "files"}, {"flush.mode": "interval"}, {"flush.mode": "none"}]
KEYS = [b"%d" % number for number in range(7)]
PRODUCERS = (1, 2)


class Entry(NamedTuple):
    """One offset of the log. `is_commit` is set only for a marker, and producer 0 writes outside transactions."""

    producer_id: int
    key: bytes | None = None
    value: bytes | None = None
    is_commit: bool | None = None


class Model:
    """Everything that was appended, by offset, and how much of it was acknowledged."""

    def __init__(self):
        self.entries = []
        self.acknowledged = 0
        self.start_requested = 0

    def open_transactions(self, end=None):
        offsets = {}
        for offset, entry in enumerate(self.entries[:end]):
            if entry.is_commit is not None:
                del offsets[entry.producer_id]
            elif entry.producer_id:
                offsets.setdefault(entry.producer_id, offset)
        return offsets

    def next_sequence(self, producer_id):
        return sum(entry.producer_id == producer_id and entry.is_commit is None for entry in self.entries)

    def check(self, found, start, end):
        """Check the (offset, key, value) that a read_committed reader found in a log with these bounds."""
        committed, outcomes = [], {0: True}
        stable_end = min(self.open_transactions(end).values(), default=end)
        for offset in reversed(range(start, end)):
            entry = self.entries[offset]
            if entry.is_commit is not None:
                outcomes[entry.producer_id] = entry.is_commit
            elif offset < stable_end and outcomes[entry.producer_id]:
                committed.insert(0, (offset, entry.key, entry.value))
        assert found == [record for record in committed if record in found]
        assert newest_values(found) == newest_values(committed)


def newest_values(records):
    return {key: value for key, value in {key: value for _, key, value in records}.items() if value is not None}


class CrashingDisk(FailingFilesystem):
    """Keeps the files that a crash at a random operation would leave, and lets the broker run on."""

    def __init__(self, content, model, chance):
        super().__init__(content, sector_bytes=64)
        self.is_power_cut = chance.random() < 0.7
        self.left = self.acknowledged = self._countdown = None
        self._model, self._chance = model, Random(chance.random())
        self._counting = threading.Lock()

    def crash_soon(self):
        self._countdown = self._chance.randrange(600)

    def note(self, operation):
        with self._counting:
            if self._countdown is not None and operation.name in STEPS:
                self._countdown -= 1
                if self._countdown == -1:
                    self.acknowledged = self._model.acknowledged
                    survival = self._chance.choice([None, self._chance])
                    self.left = self.after_power_cut(survival) if self.is_power_cut else self.after_kill()


def fetched(partition):
    """Read as a Kafka consumer does, which relies on the list of aborted transactions."""
    log, offset, found = partition.committed, partition.log_start_offset, []
    while offset < (end := partition.last_stable_offset):
        content = bytes(log.read(offset, end_offset=end, bytes_max=250, at_least_one_batch=True))
        aborted, aborting = list(log.aborted_transactions(offset, log.end_of_batches(offset, content))), set()
        while content:
            header = decode_header(content)
            batch, content = content[: header.size_bytes], content[header.size_bytes :]
            while aborted and aborted[0].first_offset <= header.last_offset:
                aborting.add(aborted.pop(0).producer_id)
            if header.is_control:
                if (marker := decode_marker_batch(batch)) is not None and not marker.is_commit:
                    aborting.discard(header.producer_id)
            elif header.producer_id not in aborting:
                found += [
                    (each.offset, each.key, each.value) for each in decode_records(batch) if each.offset >= offset
                ]
            offset = header.next_offset
    return found


def append(node, model, chance):
    partition, now_ms, producer_id = node.partition, node.clock.now_ms(), chance.choice((0, *PRODUCERS))
    if producer_id in model.open_transactions() and chance.random() < 0.6:
        marker = TransactionMarker(is_commit=chance.random() < 0.6, coordinator_epoch=0)
        entries = [Entry(producer_id, is_commit=marker.is_commit)]
        appended = partition.append_marker(
            marker, producer_id=producer_id, producer_epoch=0, transaction_version=0, now_ms=now_ms
        )
    else:
        values = [chance.choice([None, chance.randbytes(4), chance.randbytes(9)]) for _ in range(chance.randint(1, 3))]
        entries = [Entry(producer_id, chance.choice(KEYS), value) for value in values]
        fields = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": model.next_sequence(producer_id)}
        records = [NewRecord(entry.value, entry.key, timestamp_ms=now_ms) for entry in entries]
        batch = build_batch(records, is_transactional=bool(producer_id), **(fields if producer_id else {}))
        appended = partition.append(decode_header(batch), memoryview(batch), now_ms=now_ms, is_verified=True)
    assert appended.base_offset == len(model.entries)
    model.entries += entries


async def step(node, model, chance):
    partition, draw = node.partition, chance.random()
    if draw < 0.55:
        append(node, model, chance)
        if chance.random() < 0.8:
            when = chance.choice([partition.when_committed, partition.when_published, partition.when_published])
            assert await await_callback(when) is ErrorCode.NONE
            model.acknowledged = len(model.entries)
    elif draw < 0.70:
        node.clock.time_ms += chance.randrange(1_500)
        running = node.start_cleaning()
        if chance.random() < 0.4:
            await running
    elif draw < 0.72:
        offset = chance.randint(partition.log_start_offset, partition.high_watermark)
        model.start_requested = max(model.start_requested, offset)
        partition.move_log_start(offset)
    elif draw < 0.87:
        node.upkeep.sweep()
        await asyncio.sleep(0)
    elif draw < 0.93:
        node.upkeep.start_retention()
    else:
        model.check(fetched(partition), partition.log_start_offset, partition.high_watermark)


async def check_recovered(node, model):
    partition = node.partition
    start, end = partition.log_start_offset, partition.high_watermark
    assert model.acknowledged <= end <= len(model.entries)
    assert start <= model.start_requested
    del model.entries[end:]
    model.acknowledged, model.start_requested = end, start
    model.check(fetched(partition), start, end)
    model.check([(each.offset, each.key, each.value) for each in node.table().read()], start, end)
    assert {each.producer_id for each in partition.open_transactions()} == model.open_transactions().keys()
    report = verify_partition(node.node.filesystem, str(node.node.config.data_dir), NAME, is_deep=True)
    damage = [each for each in report.tables[0].findings if each.is_damage and each.severity is not Severity.HARMLESS]
    assert not damage, damage


async def run(directory, mode, seed, monkeypatch, *, crashes):
    chance, model, files, now_ms = Random(seed), Model(), MemoryFilesystem(), NOW_MS
    files.make_directories(str(directory))
    # Every startup counts as the first one after a reboot.
    monkeypatch.setattr(node_module, "note_boot", lambda _, leader_epoch: leader_epoch)
    # No coordinator knows these transactions, and they must stay open across a restart.
    monkeypatch.setattr(Orphans, "end_in", lambda *_: asyncio.sleep(0))
    settings = {**mode, "log.cleaner.dedupe.buffer.size": chance.choice([600, 100_000])}
    for _ in range(crashes + 1):
        disk = CrashingDisk(files, model, chance)
        async with maintained(directory, CONFIG, filesystem=disk, now_ms=now_ms, settings=settings) as node:
            await check_recovered(node, model)
            disk.crash_soon()
            while disk.left is None:
                await step(node, model, chance)
            assert (node.metric("compaction_failures_total"), node.partition.failure) == (0, None)
        files, now_ms = disk.left, node.clock.time_ms
        model.acknowledged = 0 if disk.is_power_cut and "flush.mode" in mode else disk.acknowledged


@pytest.mark.slow
@pytest.mark.quick
@pytest.mark.sample(1)
@pytest.mark.parametrize("mode", MODES, ids=str)
@pytest.mark.parametrize("seed", range(4))
async def test_crashes_around_compaction_keep_the_newest_committed_record_of_each_key(
    tmp_path, monkeypatch, mode, seed
):
    await run(tmp_path, mode, seed, monkeypatch, crashes=8)
