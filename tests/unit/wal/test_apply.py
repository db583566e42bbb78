"""A region applies each stored write once and in order, so that the highest applied sequence is safe to flush."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.wal import (
    ApplyFailedError,
    RegionClosedError,
    SequenceConflictError,
    TableDroppedError,
    Wal,
    WriteOutcomeUnknownError,
)
from tests.support.waiting import async_wait_until
from tests.unit.wal.failing_backend import FailingBackend, FailingWriter


@pytest.fixture
def backend():
    return FailingBackend()


@pytest.fixture
async def wal(backend):
    async with Wal.open(backend) as wal:
        yield wal


@pytest.fixture
async def region(wal):
    return await wal.open_region(1, create=True)


@pytest.fixture
def blocking(backend):
    with Wal.open_sync(backend) as wal:
        yield wal.open_region(1, create=True)


async def test_functions_run_in_log_order_and_only_for_stored_writes(region):
    async def slowly(sequence):
        await region.write_snapshot()
        await asyncio.sleep(0)
        applied.append(sequence)

    applied = []
    first, rejected, last = await asyncio.gather(
        region.write(7, [b"a", b"b"], apply=slowly),
        region.write(7, [b"c"], expected_last=0, apply=applied.append),
        region.write_batch({7: [b"d"], 8: [b"e"]}, apply=applied.append),
        return_exceptions=True,
    )
    assert applied == [first, last] == [2, {7: 3, 8: 1}]
    assert isinstance(rejected, SequenceConflictError)


async def test_timed_out_write_is_counted_and_applied(region, monkeypatch):
    async def stalled(*arguments):
        await resumed.wait()
        return await append(*arguments)

    append = FailingWriter.append
    monkeypatch.setattr(FailingWriter, "append", stalled)
    resumed = asyncio.Event()
    applied = []
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await region.write(7, [b"a"], apply=applied.append)
    assert await region.sequence_num(8) == 0
    asyncio.get_running_loop().call_later(0.01, resumed.set)
    assert await region.sequence_num(7) == 1
    assert applied == [1]


@pytest.mark.parametrize(("failure", "expected"), [("unknown", [1, 2]), ("unknown-lost", [1])])
def test_write_in_doubt_is_applied_before_the_next_if_it_was_stored(blocking, backend, failure, expected):
    applied = []
    backend.fail = failure
    backend.settling_fails = 1
    with pytest.raises(WriteOutcomeUnknownError):
        blocking.write(7, [b"a"], apply=applied.append)
    blocking.write(7, [b"b"], apply=applied.append)
    assert applied == expected


async def test_failed_function_stops_the_region_until_it_is_replayed(wal, region):
    applied = []
    writes = [region.write(7, [b"a"], apply=each) for each in (applied.append, lambda _: 1 / 0, applied.append)]
    _, *errors = await asyncio.gather(*writes, return_exceptions=True)
    assert [(type(error), error.sequence) for error in errors] == [(ApplyFailedError, 2), (ApplyFailedError, 3)]
    assert isinstance(errors[0].__cause__, ZeroDivisionError)
    assert applied == [1]
    for change in (region.write(7, [b"b"]), region.mark_deleted(7, 3)):
        with pytest.raises(RegionClosedError):
            await change
    assert [entry.sequence async for entry in (await wal.open_region(1)).scan()] == [1, 2, 3]


def test_blocking_function_runs_in_its_callers_thread_and_may_mark(blocking):
    def write(_):
        def apply(sequence):
            blocking.mark_deleted(7, sequence)
            applied[sequence] = threading.get_ident()

        return applied[blocking.write(7, [b"a"], apply=apply)] == threading.get_ident()

    applied = {}
    with ThreadPoolExecutor(16) as threads:
        assert all(threads.map(write, range(100)))
    assert list(applied) == list(range(1, 101))


def test_nested_write_with_a_function_fails_instead_of_hanging(blocking):
    with pytest.raises(ApplyFailedError) as raised:
        blocking.write(7, [b"a"], apply=lambda _: blocking.write(8, [b"b"], apply=id))
    assert isinstance(raised.value.__cause__, ValueError)


def test_interrupted_function_stops_the_region(blocking):
    def interrupted(_):
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        blocking.write(7, [b"a"], apply=interrupted)
    with pytest.raises((ApplyFailedError, RegionClosedError)):
        blocking.write(7, [b"b"], apply=id)


@pytest.mark.parametrize("apply", [[], lambda _: (yield)])
def test_invalid_function_is_rejected_before_the_write(blocking, apply):
    with pytest.raises(TypeError):
        blocking.write(7, [b"a"], apply=apply)
    assert blocking.sequence_num(7) == 0


async def test_close_waits_for_a_function_that_marks(wal, region):
    writing = asyncio.create_task(region.write(7, [b"a"], apply=lambda sequence: region.mark_deleted(7, sequence)))
    await asyncio.sleep(0)
    await wal.close_region(1)
    assert await writing == 1
    assert (await (await wal.open_region(1)).stats()).pin is None


async def test_next_owner_marks_the_flushed_entries_and_the_fenced_one_closes_quietly(backend, region, caplog):
    await region.write(7, [b"a", b"b", b"c"])
    async with Wal.open(backend) as other:
        successor = await other.open_region(1, flushed=lambda: {7: 2, 8: 0})
        await successor.mark_deleted(7, 1)
        assert (await successor.clean()).pin.sequence == 3
    await region.close()
    assert not [record for record in caplog.records if record.levelname == "WARNING"]


async def test_table_without_entries_can_be_dropped(wal, region):
    await region.drop_table(7)
    await wal.close_region(1)
    with pytest.raises(TableDroppedError):
        await (await wal.open_region(1)).write(7, [b"a"])


class Query:
    """An awaitable that is neither a coroutine nor a future, like the result of an aiosqlite call."""

    def __init__(self, work):
        self.work = work

    def __await__(self):
        return asyncio.to_thread(self.work).__await__()


@pytest.mark.parametrize("kind", ["awaitable", "asyncio future", "thread pool future"])
async def test_write_waits_for_the_work_that_its_function_returns(region, kind):
    with ThreadPoolExecutor(1) as pool:
        start = {
            "awaitable": Query,
            "asyncio future": lambda work: asyncio.wrap_future(pool.submit(work)),
            "thread pool future": pool.submit,
        }[kind]
        with pytest.raises(ApplyFailedError) as raised:
            await region.write(7, [b"a"], apply=lambda _: start(lambda: 1 / 0))
    assert isinstance(raised.value.__cause__, ZeroDivisionError)


def test_blocking_write_waits_for_a_returned_awaitable(blocking):
    applied = []
    blocking.write(7, [b"a"], apply=lambda sequence: Query(lambda: applied.append(sequence)))
    assert applied == [1]


async def test_returned_task_that_writes_with_a_function_fails_instead_of_hanging(region):
    with pytest.raises(ApplyFailedError) as raised:
        await region.write(7, [b"a"], apply=lambda _: asyncio.create_task(region.write(8, [b"b"], apply=id)))
    assert isinstance(raised.value.__cause__, ValueError)


async def test_deadlock_through_an_older_task_is_logged(region, monkeypatch, caplog):
    monkeypatch.setattr("exactlog.wal.applier._SLOW_S", 0.01)
    first = asyncio.create_task(region.write(7, [b"a"], apply=lambda _: second))
    second = asyncio.create_task(region.write(7, [b"b"], apply=id))
    await async_wait_until(lambda: "for an apply function" in caplog.text)
    second.cancel()
    with pytest.raises(ApplyFailedError):
        await first
