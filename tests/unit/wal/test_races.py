"""Each test forces one order of two concurrent calls of a region."""

import asyncio

import pytest

from exactlog.core.wal.limits import SNAPSHOT_RUNS_MAX
from exactlog.core.wal.region_meta import RegionMeta
from exactlog.errors import UnavailableError
from exactlog.wal import Included, RegionClosedError, RegionFenced, Wal, WriteOutcomeUnknownError
from tests.unit.wal.failing_backend import FailingBackend


@pytest.fixture
def backend():
    return FailingBackend()


@pytest.fixture
async def wal(backend):
    async with Wal.open(backend, clean_interval_s=None) as wal:
        yield wal


@pytest.fixture
async def other(backend):
    async with Wal.open(backend.inner) as wal:
        yield wal


@pytest.fixture
async def region(wal):
    return await wal.open_region(1, create=True)


async def write_in_doubt(backend, region, **options):
    backend.fail = "unknown"
    backend.settling_fails = 1
    with pytest.raises(WriteOutcomeUnknownError):
        await region.write(7, [b"in doubt"], **options)


async def test_drop_marks_a_write_that_was_in_doubt(backend, region, other):
    await write_in_doubt(backend, region)
    await region.drop_table(7)
    for each in (region, await other.open_region(1)):
        assert [entry async for entry in each.scan()] == []
        assert (await each.stats()).pin is None


def test_dropped_table_with_an_unmarked_entry_in_an_old_snapshot_pins_nothing():
    meta = RegionMeta(1)
    meta.replay(7, 1, 0)
    meta.table(7).is_dropped = True
    assert RegionMeta.of_snapshot(1, meta.snapshot()).pin() is None


async def test_failed_drop_is_completed_by_its_repetition(backend, region, other):
    await region.write(7, [b"a"])
    backend.fail = "before"
    with pytest.raises(UnavailableError):
        await region.drop_table(7)
    await region.drop_table(7)
    assert [entry async for entry in (await other.open_region(1)).scan()] == []


async def test_flush_that_a_drop_overtakes_can_still_mark(region):
    await region.write(7, [b"a", b"b"])
    await region.drop_table(7)
    await region.mark_deleted(7, 1)
    assert (await region.stats()).tables[0].marked_up_to == 2


def after_next(backend, method, interruption):
    """Await `interruption()` between the next call of a backend's method and its return."""
    original = getattr(backend, method)

    async def interrupted(*arguments):
        setattr(backend, method, original)
        result = await original(*arguments)
        await interruption()
        return result

    setattr(backend, method, interrupted)


async def test_repeated_opening_ignores_marks_that_are_newer_than_flushed(backend, wal, region):
    async def read_files():
        await region.mark_deleted(7, 1)
        return {7: 0}

    await region.write(7, [b"a", b"b"])
    assert await wal.open_region(1, flushed=read_files) is region
    after_next(backend, "delete_before", lambda: region.mark_deleted(7, 2))
    assert await wal.open_region(1, flushed={7: 1}) is region


@pytest.mark.parametrize("is_repeated", [True, False])
async def test_opening_that_sees_its_successors_flush_is_fenced(wal, other, is_repeated):
    async def read_files():
        return {7: await (await other.open_region(1)).write(7, [b"a"])}

    if is_repeated:
        await wal.open_region(1, create=True)
    with pytest.raises(RegionFenced):
        await wal.open_region(1, create=True, flushed=read_files)


async def test_concurrent_creation_reports_no_lost_snapshots(backend, wal, other):
    async def create_and_write():
        await (await other.open_region(1, create=True)).write(7, [b"a"])

    after_next(backend, "list_topics", create_and_write)
    assert await (await wal.open_region(1, create=True)).sequence_num(7) == 1


@pytest.mark.parametrize("is_cancelled", [True, False])
async def test_opening_waits_for_the_functions_of_an_unfinished_close(wal, region, is_cancelled):
    applied = asyncio.Event()
    writing = asyncio.create_task(region.write(7, [b"a"], apply=lambda _: applied.wait()))
    closing = asyncio.create_task(wal.close_region(1) if is_cancelled else region.close())
    await asyncio.sleep(0)
    if is_cancelled:
        closing.cancel()
    asyncio.get_running_loop().call_later(0.05, applied.set)
    reopened = await wal.open_region(1)
    assert applied.is_set()
    assert await writing == await reopened.sequence_num(7) == 1


async def test_cleaning_that_a_close_overtakes_applies_no_write(backend, region):
    applied = []
    await region.mark_deleted(7, await region.write(7, [b"a"]), durable=True)
    await write_in_doubt(backend, region, apply=applied.append)
    after_next(backend, "bounds", region.close)
    with pytest.raises(RegionClosedError):
        await region.clean()
    assert applied == []


async def test_close_saves_the_mark_of_a_write_that_was_in_doubt(backend, region, other):
    await region.write(7, [b"a"])
    await write_in_doubt(backend, region, apply=lambda sequence: region.mark_deleted(7, sequence))
    await region.close()
    assert (await (await other.open_region(1)).stats()).pin is None


async def test_stats_include_a_concurrent_write_in_the_end(backend, region):
    after_next(backend, "bounds", lambda: region.write(7, [b"a", b"b"]))
    stats = await region.stats()
    assert (stats.end, stats.pinned_offsets) == (2, 2)


async def test_stats_omit_a_region_that_closes_meanwhile(backend, wal, region):
    await wal.open_region(2, create=True)
    after_next(backend, "bounds", lambda: wal.close_region(2))
    assert [stats.region for stats in await wal.stats()] == [region.region]


async def test_read_only_opening_reads_every_entry_of_a_newer_snapshot_without_offsets(backend, wal, other):
    async def write_and_snapshot():
        await asyncio.gather(*(owner.write_batch(dict.fromkeys(range(100), (b"a",))) for _ in range(last)))
        await owner.write_snapshot()

    last = SNAPSHOT_RUNS_MAX // 100 + 1
    owner = await other.open_region(1, create=True)
    after_next(backend, "bounds", write_and_snapshot)
    reader = await wal.open_region(1, read_only=True)
    assert await reader.sequence_num(7) == last
    assert [entry.sequence async for entry in reader.read(7, Included(last))] == [last]
