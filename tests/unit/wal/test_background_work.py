"""Marks become durable, and cleaned entries leave the disk, without another call."""

import os
from contextlib import suppress

import pytest

from exactlog.wal import Wal
from tests.support.waiting import async_wait_until


async def test_marks_reach_a_snapshot_by_themselves(monkeypatch):
    async def replayed():
        return [entry.payload async for entry in (await wal.open_region(1, read_only=True)).scan()]

    monkeypatch.setattr("exactlog.wal.region.MARK_SNAPSHOT_DELAY_S", 0.01)
    async with Wal.open("memory:") as wal:
        region = await wal.open_region(1, create=True)
        await region.write(3, [b"a", b"b", b"c"])
        await region.mark_deleted(3, 1)
        await async_wait_until(replayed, accept=lambda found: found == [b"b", b"c"])
        await region.mark_deleted(3, 2)
        await async_wait_until(replayed, accept=lambda found: found == [b"c"])


@pytest.mark.slow
@pytest.mark.parametrize(("marked", "megabytes_left"), [(19, 4), (20, 0)])
async def test_cleaning_frees_the_segments_before_the_first_unmarked_entry(tmp_path, marked, megabytes_left):
    def megabytes():
        with suppress(FileNotFoundError):
            return sum(path.stat().st_size for path in tmp_path.rglob("*.log")) // 1_000_000

    async with Wal.open(f"embedded:{tmp_path}") as wal:
        region = await wal.open_region(1, create=True)
        for _ in range(20):
            await region.write(3, [os.urandom(1_000_000)])
        await async_wait_until(lambda: megabytes() == 20)
        await region.mark_deleted(3, marked)
        await region.clean()
        await async_wait_until(megabytes, accept=lambda found: found == megabytes_left)
        assert len([entry async for entry in region.scan()]) == 20 - marked
