"""Our tasks survive a garbage collection, and begin after their caller with any task factory."""

import asyncio
import gc
import weakref

import pytest

from exactlog.concurrency.held_tasks import as_future, start_task, submit_task


@pytest.fixture
async def eager():
    loop = asyncio.get_running_loop()
    loop.set_task_factory(asyncio.eager_task_factory)
    yield
    loop.set_task_factory(None)


@pytest.mark.parametrize("start", [start_task, as_future, lambda work: submit_task(work, asyncio.get_running_loop())])
async def test_task_is_held_until_it_is_done(start):
    replies = weakref.WeakSet()
    tasks = weakref.WeakSet()

    async def wait_for_reply():
        tasks.add(asyncio.current_task())
        replies.add(reply := asyncio.Future())
        await reply

    start(wait_for_reply())
    for _ in range(3):
        await asyncio.sleep(0)
    gc.collect(1)
    assert len(tasks) == 1

    replies.pop().set_result(None)
    for _ in range(3):
        await asyncio.sleep(0)
    assert len(tasks) == 0


async def test_eager_factory_begins_a_task_only_after_its_caller(eager):
    steps = []

    async def work():
        steps.append("task")
        return 7

    task = start_task(work())
    steps.append("caller")

    assert await task == 7
    assert steps == ["caller", "task"]


async def test_task_cancelled_before_it_began_closes_its_coroutine(eager):
    work = asyncio.sleep(60)
    task = start_task(work)
    task.cancel()
    await asyncio.wait([task])

    assert work.cr_frame is None


async def test_submitted_task_passes_on_its_error():
    async def fail():
        raise KeyError("price")

    with pytest.raises(KeyError):
        await asyncio.wrap_future(submit_task(fail(), asyncio.get_running_loop()))


async def test_cancelled_future_cancels_its_submitted_task():
    begun = asyncio.Future()

    async def work():
        begun.set_result(asyncio.current_task())
        await asyncio.Event().wait()

    future = submit_task(work(), asyncio.get_running_loop())
    task = await begun
    future.cancel()
    await asyncio.wait([task])

    assert task.cancelled()
