import asyncio
import sys
import threading
from concurrent.futures import CancelledError

import pytest

from exactlog.core.model.errors import InvariantError
from exactlog.node.event_loop import new_event_loop
from exactlog.testing import loop_thread as loop_thread_module
from exactlog.testing.loop_thread import LoopDiedError, LoopThread, StalledError


@pytest.fixture
def deaths():
    return []


@pytest.fixture
def loop_thread(deaths):
    thread = LoopThread("loop-under-test", on_death=lambda: deaths.append(threading.current_thread().name))
    yield thread
    thread.close()


async def name_of_thread():
    return threading.current_thread().name


async def never():
    await asyncio.Event().wait()


async def die():
    asyncio.get_running_loop().call_soon(_raise_system_exit)
    await never()


def _raise_system_exit():
    raise SystemExit(3)


def test_work_runs_on_the_loop_thread(loop_thread):
    assert loop_thread.call(name_of_thread) == "loop-under-test"


def test_exception_of_the_work_reaches_the_caller(loop_thread):
    async def fail():
        raise LookupError("no such thing")

    with pytest.raises(LookupError, match="no such thing"):
        loop_thread.call(fail)
    assert loop_thread.call(name_of_thread) == "loop-under-test"


def test_cancelled_work_does_not_count_as_loop_death(loop_thread):
    async def cancel_itself():
        asyncio.current_task().cancel()
        await never()

    with pytest.raises(CancelledError):
        loop_thread.call(cancel_itself)
    assert loop_thread.call(name_of_thread) == "loop-under-test"


def test_loop_death_fails_the_running_call_and_chains_the_cause(loop_thread, deaths):
    with pytest.raises(LoopDiedError, match="loop-under-test") as caught:
        loop_thread.call(die)

    assert isinstance(caught.value.__cause__, SystemExit)
    assert deaths == ["loop-under-test"]


def test_dead_loop_rejects_work(loop_thread):
    with pytest.raises(LoopDiedError):
        loop_thread.call(die)

    with pytest.raises(LoopDiedError):
        loop_thread.call(name_of_thread)


def test_call_from_the_loop_thread_is_rejected(loop_thread):
    async def call_from_the_loop():
        loop_thread.call(name_of_thread)

    with pytest.raises(InvariantError, match="loop-under-test"):
        loop_thread.call(call_from_the_loop)


def test_close_ends_the_thread_without_calling_on_death(deaths):
    thread = LoopThread("closed", on_death=lambda: deaths.append("died"))

    thread.close()
    thread.close()

    assert deaths == []
    with pytest.raises(LoopDiedError):
        thread.call(name_of_thread)


def test_close_fails_a_waiting_caller(deaths):
    thread = LoopThread("closed", on_death=lambda: deaths.append("died"))
    begun = threading.Event()
    endings = []

    async def begin_and_hang():
        begun.set()
        await never()

    def wait_for_it():
        try:
            thread.call(begin_and_hang)
        except LoopDiedError as error:
            endings.append(error)

    waiter = threading.Thread(target=wait_for_it)
    waiter.start()
    begun.wait()
    thread.close()
    waiter.join()

    assert len(endings) == 1


def test_timeout_reports_stack_traces_and_the_loop_continues(loop_thread):
    with pytest.raises(StalledError, match="in never"):
        loop_thread.call(never, timeout_s=1)

    assert loop_thread.call(name_of_thread) == "loop-under-test"


def test_blocked_thread_is_reported_and_abandoned(monkeypatch, deaths):
    monkeypatch.setattr(loop_thread_module, "_END_WAIT_S", 0.01)
    thread = LoopThread("deaf", on_death=lambda: deaths.append("died"))
    may_go_on = threading.Event()

    async def block():
        may_go_on.wait()

    with pytest.raises(StalledError, match="in block"):
        thread.call(block, timeout_s=1)
    thread.close()  # returns although the thread is still blocked
    may_go_on.set()


def test_event_loop_falls_back_to_asyncio_without_uvloop(monkeypatch):
    monkeypatch.setitem(sys.modules, "uvloop", None)

    loop = new_event_loop()

    assert isinstance(loop, asyncio.SelectorEventLoop)
    loop.close()
