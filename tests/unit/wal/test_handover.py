"""An opening agrees with the storage engine's flushed data, whatever the previous owner does meanwhile."""

import asyncio
import threading
from types import SimpleNamespace

import pytest

from exactlog.wal import MemoryBackend, RegionDataLostError, RegionFenced, UnreadableRecordError, Wal
from tests.contract.wal_backends import new_namespace

REGION = 7
TABLE = 3


@pytest.fixture
def backend():
    return MemoryBackend()


@pytest.fixture
async def old(backend):
    """The first owner, with four entries of which three are marked."""
    async with Wal.open(backend) as wal:
        region = await wal.open_region(REGION, create=True)
        await region.write(TABLE, [b"a", b"b", b"c", b"d"])
        await region.mark_deleted(TABLE, 3, durable=True)
        yield region


@pytest.fixture
async def wal(backend, old):
    async with Wal.open(backend) as wal:
        yield wal


async def sequences(region):
    return [entry.sequence async for entry in region.scan()]


async def test_flushed_function_is_called_once_after_fencing(wal, old):
    async def read_files():
        with pytest.raises(RegionFenced):
            await old.mark_deleted(TABLE, 4, durable=True)
        return results.pop()

    results = [{TABLE: 3}]
    region = await wal.open_region(REGION, flushed=read_files)
    assert (await sequences(region), region.findings, results) == ([4], (), [])


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize("flushed", [{TABLE: 2}, lambda: {TABLE: 2}])
async def test_sequence_below_the_mark_is_rejected(wal, flushed, is_open):
    if is_open:
        await wal.open_region(REGION)
    with pytest.raises(RegionDataLostError) as rejected:
        await wal.open_region(REGION, flushed=flushed)
    assert rejected.value.lost == {TABLE: (3, 3)}


async def test_accepted_loss_keeps_the_next_sequence_and_lasts_until_the_next_mark(wal):
    assert len((await wal.open_region(REGION, flushed={TABLE: 1}, accept_loss=True)).findings) == 1
    await wal.close_region(REGION)
    with pytest.raises(RegionDataLostError):
        await wal.open_region(REGION, flushed={TABLE: 0})
    region = await wal.open_region(REGION, flushed={TABLE: 1})
    assert await region.write(TABLE, [b"e"]) == 5
    assert await sequences(region) == [4, 5]

    await region.mark_deleted(TABLE, 4)
    await wal.close_region(REGION)
    with pytest.raises(RegionDataLostError):
        await wal.open_region(REGION, flushed={TABLE: 3})


async def test_omitted_table_with_a_mark_is_a_finding(wal):
    assert len((await wal.open_region(REGION, flushed={})).findings) == 1


@pytest.mark.parametrize("flushed", [{}, {TABLE: 1}])
async def test_read_only_opening_and_dropped_table_are_exempt(wal, old, flushed):
    assert (await wal.open_region(REGION, flushed=flushed, read_only=True)).findings == ()
    await old.drop_table(TABLE)
    assert (await wal.open_region(REGION, flushed=flushed)).findings == ()


def test_blocking_api_calls_flushed_in_the_callers_thread_and_survives_its_errors():
    threads = []
    with Wal.open_sync("memory:") as wal:
        with pytest.raises(ZeroDivisionError):
            wal.open_region(REGION, create=True, flushed=lambda: 1 / 0)
        with pytest.raises(TypeError):
            wal.open_region(REGION, flushed=lambda: None)
        region = wal.open_region(REGION, flushed=lambda: threads.append(threading.current_thread()) or {})
        assert region.write(TABLE, [b"a"]) == 1
    assert threads == [threading.current_thread()]


@pytest.mark.sample(1)
@pytest.mark.parametrize("accept_loss", [False, True])
async def test_read_only_openings_succeed_while_the_owner_marks_and_cleans(exactlog_broker, accept_loss):
    async def flush_continuously():
        while not is_done:
            written.append(await owner.write(TABLE, [b"a"]))
            await owner.mark_deleted(TABLE, written[-1], durable=True)
            await owner.clean()

    url = f"kafka://{exactlog_broker.bootstrap_servers}"
    namespace = new_namespace()
    written = [0]
    is_done = False
    async with (
        Wal.open(url, namespace=namespace) as first,
        Wal.open(url, namespace=namespace) as second,
        asyncio.TaskGroup() as tasks,
    ):
        owner = await first.open_region(REGION, create=True)
        tasks.create_task(flush_continuously())
        for _ in range(30):
            acknowledged = written[-1]
            reader = await second.open_region(REGION, read_only=True, accept_loss=accept_loss)
            assert reader.findings == ()
            assert await reader.sequence_num(TABLE) >= acknowledged
        is_done = True


@pytest.mark.parametrize("written", [[], [b"b"]])
async def test_idle_owner_takes_its_region_back(backend, written):
    async with Wal.open(backend) as first, Wal.open(backend) as second:
        await (await first.open_region(REGION, create=True)).write(TABLE, [b"a"])
        taken = await second.open_region(REGION)
        for payload in written:
            await taken.write(TABLE, [payload])

        region = await first.open_region(REGION)

        with pytest.raises(RegionFenced):
            await taken.write(TABLE, [b"late"])
        await region.write(TABLE, [b"c"])
        assert [entry.payload async for entry in region.scan()] == [b"a", *written, b"c"]
        assert await first.open_region(REGION) is region


async def test_table_without_entries_can_be_marked_at_its_sequence(old):
    empty = TABLE + 1
    await old.mark_deleted(empty, await old.sequence_num(empty), durable=True)
    assert await old.write(empty, [b"a"]) == 1
    assert await sequences(old) == [4, 1]


def test_blocking_scan_returns_the_entries_before_an_unreadable_one_in_the_same_fetch(tmp_path):
    codec = SimpleNamespace(encode=bytes, decode=int)
    with Wal.open_sync(f"embedded:{tmp_path}", codec=codec) as wal:
        region = wal.open_region(REGION, create=True)
        region.write(TABLE, [b"1", b"text"])
        entries = region.scan()
        assert next(entries).payload == 1
        with pytest.raises(UnreadableRecordError):
            next(entries)
