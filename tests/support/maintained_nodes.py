"""A node with one partition, whose maintenance a test runs step by step."""

import asyncio
import uuid
from contextlib import asynccontextmanager

from msgspec.structs import replace

from exactlog.core.config.topic_configs import validate_topic_config
from exactlog.core.model.error_code import ErrorCode
from exactlog.core.record.batch_builder import NewRecord, build_batch
from exactlog.core.record.batch_format import decode_header
from exactlog.core.record.control_record_format import TransactionMarker
from exactlog.node.config import load_config
from exactlog.node.node import Node
from exactlog.storage.deltalog.table_reader import TableReader
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.partition.waiters import await_callback
from exactlog.storage.verify.data_directory import verify_partition
from tests.support.compacted_tables import NOW_MS, ClockAt

NAME = "topic=t-part=0"
PACK_VERSIONS = 10
COMPACTED = {"cleanup.policy": "compact", "segment.bytes": 200}
SETTINGS = {
    "port": 0,
    "log.cleaner.enable": "false",  # The test starts each run.
    "file.delete.delay.ms": 0,
    "delta.checkpoint.interval": 5,
    "delta.checkpoint.min.interval.ms": 0,
    "delta.versions.keep": 5,
}


class Maintained:
    """Topic `t` on a running node. The clock stands still, so no maintenance starts by itself."""

    def __init__(self, node):
        self.node = node
        self.clock = node.clock
        self.topics = node.services.topics
        self.upkeep = node._parts.upkeep
        self._sequences = {}
        self.topics._store._settings = replace(self.topics._store._settings, pack_versions=PACK_VERSIONS)

    async def open(self, config):
        if self.topics.by_name("t") is None:
            texts = {name: str(value) for name, value in config.items()}
            checked = validate_topic_config(texts, defaults=self.topics._defaults)
            await self.topics.create("t", partition_count=1, config=checked, topic_id=uuid.uuid4())
        await self.topics.open("t", 0)
        self.partition = self.topics.partition("t", 0)

    async def write(self, key, value, *, producer_id=None):
        """Publish one record in its own version, in a transaction if it has a producer. Return its offset."""
        fields = {}
        if producer_id is not None:
            sequence = self._sequences[producer_id] = self._sequences.get(producer_id, -1) + 1
            fields = {"producer_id": producer_id, "producer_epoch": 0, "base_sequence": sequence}
        record = NewRecord(value, key, timestamp_ms=self.clock.now_ms())
        batch = build_batch([record], is_transactional=bool(fields), **fields)
        now_ms = self.clock.now_ms()
        appended = self.partition.append(decode_header(batch), memoryview(batch), now_ms=now_ms, is_verified=True)
        await self.published()
        return appended.base_offset

    async def write_rounds(self, count, *, keys=(b"a", b"b")):
        for number in range(count):
            for key in keys:
                await self.write(key, b"%d" % number)

    async def end(self, producer_id, *, is_commit):
        marker, now_ms = TransactionMarker(is_commit=is_commit, coordinator_epoch=0), self.clock.now_ms()
        self.partition.append_marker(
            marker, producer_id=producer_id, producer_epoch=0, transaction_version=0, now_ms=now_ms
        )
        await self.published()

    async def published(self):
        assert await await_callback(self.partition.when_published) is ErrorCode.NONE

    def start_cleaning(self):
        self.upkeep.cleaner.start()
        return self.upkeep.cleaner.running

    async def clean(self):
        await self.start_cleaning()

    async def retain(self):
        """Apply retention and expire versions."""
        await self.partition.background.wait()
        self.upkeep.start_retention()
        await self.upkeep._retaining

    async def sweep(self):
        """Delete the files of all removed segments."""
        while self.partition.committed.has_removed_files:
            self.upkeep.sweep()
            await self.upkeep._sweeping
            await self.partition.background.wait()

    def table(self):
        return TableReader(self.node.filesystem, self.partition.directory)

    def records(self, **options):
        return [(record.key, record.value) for record in self.table().read(**options)]

    def segment_files(self):
        return sorted(name for name in self.node.filesystem.list_names(self.partition.directory) if ".log" in name)

    def metric(self, name):
        return self.node.metrics()[f"exactlog_{name}"]

    async def findings(self):
        """Return the kinds that deep verification finds."""
        await self.partition.background.wait()
        report = verify_partition(self.node.filesystem, str(self.node.config.data_dir), NAME, is_deep=True)
        return {str(finding.kind) for finding in report.tables[0].findings}


@asynccontextmanager
async def maintained(directory, config=COMPACTED, *, filesystem=None, now_ms=NOW_MS, settings=()):
    """Run a node whose catalog is in `directory` and whose partitions are in `filesystem`. It ends as if killed."""
    overrides = {**SETTINGS, "data.dir": directory, **dict(settings)}
    loaded = load_config(overrides=[(name, str(value)) for name, value in overrides.items()], environment={})
    node = Node(loaded, clock=ClockAt(now_ms), filesystem=filesystem or MemoryFilesystem())
    await node.start()
    try:
        running = Maintained(node)
        await running.open(config)
        yield running
    finally:
        node.kill()
        await asyncio.sleep(0)
