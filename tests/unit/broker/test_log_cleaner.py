"""Compaction while serving: when it runs, and what happens when the partition changes during a pass."""

import asyncio
import errno
import threading
from contextlib import asynccontextmanager

import pytest

from exactlog.core.config.topic_configs import validate_topic_config
from exactlog.core.model.errors import VersionExpiredError
from exactlog.core.model.isolation_level import IsolationLevel
from exactlog.storage.fault_points import COMPACTION_AFTER_WRITE
from exactlog.testing import FailingFilesystem
from tests.support.maintained_nodes import COMPACTED, maintained

LAGGING = {"cleanup.policy": "compact", "max.compaction.lag.ms": 1_000}
UNCOMMITTED = IsolationLevel.READ_UNCOMMITTED
MODES = [{"commit.engine": "journal"}, {"commit.engine": "files"}, {"flush.mode": "none"}]


@asynccontextmanager
async def during_a_pass(node):
    """Hold the cleaner's thread after it has written a segment. The run has ended when the block is left."""
    has_arrived, may_continue = threading.Event(), threading.Event()
    COMPACTION_AFTER_WRITE.arm(lambda: (has_arrived.set(), may_continue.wait(60)))
    running = node.start_cleaning()
    try:
        assert await asyncio.to_thread(has_arrived.wait, 60)
        yield
    finally:
        COMPACTION_AFTER_WRITE.disarm()
        may_continue.set()
    await running


@pytest.mark.parametrize("mode", MODES, ids=str)
async def test_repeated_compaction_keeps_files_flat_and_the_newest_records(tmp_path, mode):
    async with maintained(tmp_path, settings=mode) as node:
        for _ in range(3):
            await node.write_rounds(6)
            sealed = [each.size for each in node.partition.segments[:-1] if not each.is_rewritten]
            assert node.metric("compaction_backlog_bytes") == sum(sealed) > 0
            await node.clean()
            assert node.metric("compaction_backlog_bytes") == 0
            await node.sweep()
            assert node.records() == [(b"a", b"4"), (b"b", b"4"), (b"a", b"5"), (b"b", b"5")]
            assert len(node.segment_files()) == 2
        assert node.metric("compaction_records_removed_total") == 32
        assert await node.findings() == set()


async def test_partition_below_the_dirty_ratio_waits_for_more_data(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(1, keys=[b"%d" % key for key in range(9)])
        await node.clean()
        await node.write_rounds(3)
        await node.clean()
        assert node.metric("compaction_passes_total") == 1
        await node.write_rounds(2)
        await node.clean()
        assert node.metric("compaction_passes_total") == 2


async def test_records_younger_than_the_minimum_lag_are_kept(tmp_path):
    async with maintained(tmp_path, {**COMPACTED, "min.compaction.lag.ms": 1_000}) as node:
        await node.write_rounds(4)
        node.clock.time_ms += 999
        await node.clean()
        assert len(node.records()) == 8
        node.clock.time_ms += 1
        await node.clean()
        assert len(node.records()) == 4


async def test_maximum_lag_compacts_an_idle_active_segment_and_appends_continue(tmp_path):
    async with maintained(tmp_path, LAGGING) as node:
        await node.write_rounds(3)
        await node.clean()
        assert len(node.records()) == 6
        node.clock.time_ms += 1_001
        await node.clean()
        assert node.records() == [(b"a", b"2"), (b"b", b"2")]
    async with maintained(tmp_path, filesystem=node.node.filesystem) as node:
        assert await node.write(b"a", b"new") == 6
        await node.sweep()
        assert node.segment_files() == [f"{0:020d}.g1.log", f"{6:020d}.log"]
        assert await node.findings() == set()


@pytest.mark.parametrize("restarts", [False, True])
async def test_idle_partition_loses_expired_tombstones_except_its_last_record(tmp_path, restarts):
    async def expire(node):
        await node.clean()
        node.clock.time_ms += 4_999
        await node.clean()
        assert node.records() == [(b"b", b"0"), (b"a", None), (b"c", None)]
        node.clock.time_ms += 1
        await node.clean()
        assert node.records() == [(b"b", b"0"), (b"c", None)]
        assert node.partition.high_watermark == 4

    async with maintained(tmp_path, {**LAGGING, "delete.retention.ms": 5_000}) as node:
        await node.write_rounds(1)
        await node.write(b"a", None)
        await node.write(b"c", None)
        node.clock.time_ms += 1_001
        await node.clean()
        if not restarts:
            await expire(node)
    if restarts:
        async with maintained(tmp_path, filesystem=node.node.filesystem, now_ms=node.clock.time_ms) as node:
            await expire(node)


async def test_open_transaction_limits_compaction_and_aborted_records_stay_hidden(tmp_path):
    async with maintained(tmp_path, LAGGING | COMPACTED) as node:
        await node.write_rounds(2)
        await node.write(b"a", b"aborted", producer_id=1)
        await node.write(b"b", b"committed", producer_id=2)
        await node.write(b"c", b"0")
        node.clock.time_ms += 1_001
        await node.clean()
        assert len(node.records(isolation=UNCOMMITTED)) == 5
        await node.end(1, is_commit=False)
        await node.end(2, is_commit=True)
        producers = node.partition.committed.producers.snapshot()
        node.clock.time_ms += 1_001
        await node.clean()
        assert node.records(isolation=UNCOMMITTED) == [(b"a", b"1"), (b"b", b"committed"), (b"c", b"0")]
        await node.sweep()
    async with maintained(tmp_path, filesystem=node.node.filesystem) as node:
        assert node.partition.committed.producers.snapshot() == producers
        assert [each.producer_id for each in node.partition.committed.aborted_transactions(0, 9)] == [1]
        assert await node.findings() == set()


async def test_keys_beyond_the_buffer_take_more_passes(tmp_path):
    async with maintained(tmp_path, LAGGING, settings={"log.cleaner.dedupe.buffer.size": 450}) as node:
        keys = [b"%d" % key for key in range(5)]
        await node.write_rounds(2, keys=keys)
        node.clock.time_ms += 1_001
        await node.clean()
        assert node.records() == [(key, b"1") for key in keys]
        assert node.metric("compaction_passes_total") == 4


@pytest.mark.parametrize("mode", MODES, ids=str)
async def test_appends_during_a_pass_are_committed_and_kept(tmp_path, mode):
    async with maintained(tmp_path, LAGGING, settings=mode) as node:
        await node.write_rounds(2)
        node.clock.time_ms += 1_001
        async with during_a_pass(node):
            await node.write(b"a", b"new")
        assert node.records() == [(b"a", b"1"), (b"b", b"1"), (b"a", b"new")]
        assert await node.findings() == {"segment-removed"}


async def test_pass_is_discarded_when_its_records_are_deleted_meanwhile(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(4)
        async with during_a_pass(node):
            node.partition.move_log_start(2)
        await node.published()
        await node.sweep()
        assert node.segment_files() == [f"{base:020d}.log" for base in (2, 4, 6)]
        await node.clean()
        assert len(node.records()) == 4


async def test_deletion_queued_behind_a_swap_removes_the_new_segments(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(4)
        queue = node.partition.replace_segments
        node.partition.replace_segments = lambda change: (queue(change), node.partition.move_log_start(6))[0]
        await node.clean()
        await node.published()
        await node.sweep()
        assert node.segment_files() == [f"{6:020d}.log"]
        assert await node.findings() == set()


async def test_retention_waits_for_the_pass_and_runs_after_it(tmp_path):
    async with maintained(tmp_path, {**COMPACTED, "cleanup.policy": "compact,delete", "retention.bytes": 1}) as node:
        await node.write_rounds(4)
        async with during_a_pass(node):
            await node.retain()
            assert node.partition.log_start_offset == 0
        await node.published()
        assert (node.metric("compaction_passes_total"), node.partition.log_start_offset) == (1, 6)


async def test_pass_is_discarded_when_the_topic_stops_being_compacted(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(4)
        before = node.segment_files()
        async with during_a_pass(node):
            await node.topics.alter_config(node.topics.by_name("t"), lambda _: validate_topic_config({}))
        assert (len(node.records()), node.segment_files()) == (8, before)


async def test_topic_deletion_waits_for_the_cleaner(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(4)
        async with during_a_pass(node):
            deleting = asyncio.ensure_future(node.topics.delete(node.topics.by_name("t")))
            await asyncio.wait([deleting], timeout=0.05)
            assert not deleting.done()
        await deleting
        assert not node.node.filesystem.exists(node.partition.directory)
        assert node.metric("compaction_failures_total") == 0


async def test_full_disk_leaves_no_files_and_the_next_run_succeeds(tmp_path):
    disk = FailingFilesystem()
    async with maintained(tmp_path, filesystem=disk) as node:
        await node.write_rounds(4)
        before = node.segment_files()
        with disk.fail("write_at", path_pattern="*.g1.log", error=errno.ENOSPC):
            await node.clean()
        assert (node.metric("compaction_failures_total"), node.segment_files()) == (1, before)
        await node.clean()
        assert len(node.records()) == 4


@pytest.mark.parametrize("engine", ["files", pytest.param("journal", marks=pytest.mark.slow)])
async def test_failed_commit_file_keeps_new_segments_only_if_the_version_is_durable(tmp_path, engine):
    disk = FailingFilesystem()
    settings = {"commit.engine": engine, "delta.checkpoint.interval": 1}
    async with maintained(tmp_path, filesystem=disk, settings=settings) as node:
        await node.write_rounds(4)
        await node.partition.background.wait()
        with disk.fail("link", path_pattern=f"*/{9:020d}.json", error=errno.ENOSPC) as failure:
            await node.clean()
        assert failure.count == 1
        await node.sweep()
        assert (len(node.records()), len(node.segment_files())) == {"files": (8, 4), "journal": (4, 2)}[engine]
        assert await node.findings() == set()


async def test_failed_sync_of_a_new_segment_stops_the_broker(tmp_path):
    disk = FailingFilesystem()
    async with maintained(tmp_path, filesystem=disk) as node:
        await node.write_rounds(4)
        disk.fail("sync_data", path_pattern="*.g1.log")
        await asyncio.wait([node.start_cleaning()])
        assert node.node.stop_reason is not None


async def test_corrupt_partition_is_left_unchanged_and_not_tried_again(tmp_path):
    disk = FailingFilesystem()
    async with maintained(tmp_path, filesystem=disk) as node:
        await node.write_rounds(4)
        before = node.segment_files()
        disk.flip_bit(node.partition.segments[1].path, 66, 0)
        await node.clean()
        await node.clean()
        assert (node.metric("compaction_failures_total"), node.segment_files()) == (1, before)


async def test_reader_keeps_its_version_until_the_files_are_deleted_and_then_gets_an_error(tmp_path):
    async with maintained(tmp_path) as node:
        await node.write_rounds(4)
        early, late = node.table(), node.table()
        await node.clean()
        assert len(list(early.read())) == len(node.records(as_of_version=8)) == 8
        await node.sweep()
        for read in (
            lambda: list(late.read()),
            lambda: list(late.read(as_of_version=7)),
            lambda: late.size_between(1, 5),
            lambda: late.batch_bounds(1),
            lambda: node.records(as_of_version=8),
        ):
            with pytest.raises(VersionExpiredError) as raised:
                read()
            assert len(node.records(as_of_version=raised.value.oldest)) == 4
        late.refresh()
        assert len(list(late.read())) == 4
