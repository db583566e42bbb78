"""A kill or power cut at any step of a serving broker's compaction, file deletion or version expiry loses nothing."""

from random import Random

import pytest
from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient, NewTopic

from demo.served_broker import ServedBroker
from exactlog.cli.main import main
from exactlog.testing import FailingFilesystem
from exactlog.testing.fs.operation_log import STEPS
from tests.support.compacted_tables import committed, newest_by_key
from tests.support.maintained_nodes import COMPACTED, NAME, maintained
from tests.support.waiting import wait_until

CONFIG = {**COMPACTED, "segment.bytes": 400, "max.compaction.lag.ms": 1_000}
NEWEST = [(b"a", b"11"), (b"t", b"committed"), (b"b", None), (b"c", b"during")]
PARTS = 12

COMPACTION_POINTS = (
    "storage.compaction.after_write",
    "storage.compaction.before_publish",
    "storage.compaction.after_publish",
)


class RecordingFilesystem(FailingFilesystem):
    """Keeps what a crash would leave before every `PARTS`-th step, once `part` is set."""

    def __init__(self):
        super().__init__(sector_bytes=64)
        self.part = None
        self.images = []
        self._seen = 0

    def carried_out(self, name, path, *args, **options):
        if self.part is not None and name in STEPS:
            self._seen += 1
            if self._seen % PARTS == self.part:
                images = self.after_kill(), self.after_power_cut(), self.after_power_cut(Random(self._seen))
                self.images += [(f"{name} {path}, image {number}", image) for number, image in enumerate(images)]
        return super().carried_out(name, path, *args, **options)


async def maintain(node):
    node.clock.time_ms += 1_001
    await node.clean()
    await node.sweep()
    await node.retain()


@pytest.mark.sample(1)
@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.parametrize("engine", ["journal", "files"])
async def test_crash_at_any_step_keeps_the_newest_records_and_maintenance_resumes(tmp_path, engine, part):
    disk, settings = RecordingFilesystem(), {"commit.engine": engine}
    disk.make_directories(str(tmp_path))
    disk.sync_all("/")
    async with maintained(tmp_path, CONFIG, filesystem=disk, settings=settings) as node:
        await node.write_rounds(12)
        await node.write(b"a", b"aborted", producer_id=1)
        await node.write(b"t", b"committed", producer_id=2)
        await node.end(1, is_commit=False)
        await node.end(2, is_commit=True)
        await node.write(b"b", None)
        await node.write(b"c", b"during")
        await node.write_rounds(8, keys=[b"c"])
        await node.write(b"c", b"during")
        await node.partition.background.wait()
        before, producers = node.records(), node.partition.committed.producers.snapshot()
        disk.part = part
        await maintain(node)
        disk.part = None
        assert (node.records(), node.table().oldest_version) == (NEWEST, 30)
    assert len(disk.images) >= 15

    for where, image in disk.images:
        async with maintained(tmp_path, filesystem=image, settings=settings) as node:
            assert node.records() in (before, NEWEST), where
            assert node.partition.committed.producers.snapshot() == producers, where
            await maintain(node)
            assert await node.write(b"d", b"after") == 39, where
            assert node.records() == [*NEWEST, (b"d", b"after")], where
            assert node.segment_files() == [segment.name for segment in node.partition.segments], where
            assert await node.findings() == set(), where


@pytest.mark.sample(1)
@pytest.mark.quick
@pytest.mark.slow
@pytest.mark.parametrize("point", COMPACTION_POINTS)
@pytest.mark.parametrize("engine", ["journal", "files"])
def test_sigkill_during_compaction_keeps_every_key_of_an_idempotent_producer(tmp_path, engine, point):
    settings = {"commit.engine": engine, "log.cleaner.backoff.ms": 20, "file.delete.delay.ms": 0}
    options = [f"--set={name}={value}" for name, value in settings.items()]
    data = tmp_path / "data"
    broker = ServedBroker(data, log=tmp_path / "broker.log", options=options)
    written, errors = {}, []
    try:
        broker.start(kill_at=f"{point}:2")
        client = {"bootstrap.servers": broker.address, "log_level": 0, "reconnect.backoff.max.ms": 100}
        admin = AdminClient(client)
        topic = NewTopic("t", 1, config={"cleanup.policy": "compact", "max.compaction.lag.ms": "100"})
        admin.create_topics([topic])["t"].result()
        producer = Producer({**client, "enable.idempotence": True})

        def write():
            offset = max(written.values(), default=-1) + 1
            written[b"%d" % (offset % 7)] = offset
            producer.produce("t", b"%d" % offset, b"%d" % (offset % 7), on_delivery=lambda e, _: errors.append(e))
            producer.poll(0)
            return broker.has_ended

        wait_until(write)
        broker.wait_killed()
        broker.kill()
        broker.start()
        write()
        assert producer.flush(60) == 0
        wait_until(lambda: all(".g" in path.name for path in data.glob(f"{NAME}/*.log")))
    finally:
        broker.stop()

    assert set(errors) == {None}
    found = newest_by_key(committed(data, NAME))
    assert {key: (record.offset, int(record.value)) for key, record in found.items()} == {
        key: (offset, offset) for key, offset in written.items()
    }
    assert main(["log", "verify", "--deep", str(data)]) == 0
