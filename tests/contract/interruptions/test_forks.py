"""A forked child either gets an error from an inherited handle or continues alone. Its parent loses nothing."""

import asyncio
import multiprocessing
import os
import signal
import subprocess
import sys
import time
from contextlib import AsyncExitStack, closing, contextmanager

import pytest

from exactlog.eos.runtime.sigterm import stopping_on_sigterm
from exactlog.errors import DirectoryLockedError, FencedError
from exactlog.storage.fs.directory_lock import DirectoryLock
from exactlog.storage.fs.file_lock import FileLock
from tests.contract.interruptions import blocking_handles as blocking
from tests.contract.interruptions.async_handles import ASYNC_HANDLES, OUR_HANDLES
from tests.contract.interruptions.blocking_handles import HANDLES
from tests.support.other_processes import in_a_fork

PROCESSORS = [name for name, row in HANDLES.items() if issubclass(row, blocking.PlainProcessor)]
WITH_OUR_THREADS = [
    name for name, row in HANDLES.items() if name not in PROCESSORS and not issubclass(row, blocking.Block)
]
ERRORS_IN_CHILD = {
    blocking.Table: "PartitionClosedError",
    blocking.Recorder: "InterfaceError",
    blocking.BrokerForTests: "BrokerNotRunningError",
}


@pytest.fixture
def row(name, broker, tmp_path):
    return ASYNC_HANDLES[name](broker.bootstrap_servers, tmp_path)


@pytest.fixture
def blocking_row(name, broker, tmp_path):
    return HANDLES[name](broker.bootstrap_servers, tmp_path)


@contextmanager
def between_calls(row):
    """Open a handle and write 1. Yield functions that write and close, between which the event loop stands still."""
    with asyncio.Runner() as runner:
        stack = AsyncExitStack()
        runner.run(stack.enter_async_context(row.opened()))
        try:
            runner.run(row.write(1))
            yield lambda number: runner.run(row.write(number)), lambda: runner.run(stack.aclose())
        finally:
            runner.run(stack.aclose())


@pytest.mark.sample(5)
@pytest.mark.parametrize("name", WITH_OUR_THREADS)
def test_child_can_neither_use_nor_close_a_blocking_handle(blocking_row):
    row = blocking_row
    expected = next((error for kind, error in ERRORS_IN_CHILD.items() if isinstance(row, kind)), "ForkedError")
    with closing(row):
        row.open()
        row.write(1)
        assert in_a_fork(lambda: row.write(2)) == expected
        assert in_a_fork(row.close) == ""
        assert is_locked(row) == row.is_embedded
        row.write(3)

    assert row.stored() == [1, 3]


def is_locked(row):
    try:
        DirectoryLock(str(row.data_dir)).release()
    except DirectoryLockedError:
        return True
    return False


@pytest.mark.sample(6)
@pytest.mark.parametrize("name", OUR_HANDLES)
async def test_child_can_neither_use_nor_close_a_handle_whose_loop_was_running(row):
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(row.opened())
        await row.write(1)
        assert in_a_fork(lambda: asyncio.run(row.write(2))) == "ForkedError"
        assert in_a_fork(lambda: asyncio.run(stack.aclose())) == ""
        assert is_locked(row) == row.is_embedded
        await row.write(3)

    assert row.stored() == [1, 3]


@pytest.mark.sample(8)
@pytest.mark.parametrize(
    "name", [name for name in OUR_HANDLES if not ASYNC_HANDLES[name].is_embedded and name != "group-member"]
)
def test_child_continues_with_a_handle_whose_loop_was_not_running(row):
    with between_calls(row) as (write, close):
        assert in_a_fork(close) == ""
        write(2)
        assert in_a_fork(lambda: (write(3), write(4), close())) == ""
        if row.has_one_owner:
            with pytest.raises(FencedError):
                write(5)
        else:
            write(5)

    assert row.stored() == ([1, 2, 3, 4] if row.has_one_owner else [1, 2, 3, 4, 5])


@pytest.mark.peer
@pytest.mark.parametrize("name", ["journal-update"])
def test_child_opens_its_own_connections_to_a_postgresql_store(row, postgresql):
    store = postgresql.create_database()
    row._options = lambda: {"store": store}
    with between_calls(row) as (write, close):
        assert in_a_fork(lambda: (write(2), close())) == ""
        write(3)

    assert row.stored() == [1, 2, 3]


@pytest.mark.parametrize("name", ["client-block", "wal"])
def test_child_cannot_take_over_what_its_parent_has_lost(row):
    with between_calls(row) as (write, _):
        assert in_a_fork(lambda: write(2)) == ""
        assert in_a_fork(lambda: write(3)) in {"ProducerFencedError", "RegionFenced"}

    assert row.stored() == [1, 2]


@pytest.mark.parametrize("name", ["group-member"])
def test_child_does_not_leave_the_group_for_its_parent(row):
    with between_calls(row) as (write, close):
        assert in_a_fork(close) == ""
        assert len(row._with_client(lambda client: client.describe_group(row.name)).members) == 1
        write(2)

    assert row.stored() == [1, 2]


@pytest.mark.parametrize("name", ["wal-embedded", "journal-embedded"])
def test_embedded_broker_stays_with_the_parent_although_its_loop_was_not_running(row):
    with between_calls(row) as (write, _):
        assert in_a_fork(lambda: asyncio.run(row.write(2))) == "ForkedError"
        write(3)

    assert row.stored() == [1, 3]


@pytest.mark.parametrize("name", ["client"])
def test_child_may_give_a_client_a_new_event_loop(row):
    with between_calls(row) as (write, _):
        assert in_a_fork(lambda: [asyncio.run(row.write(number)) for number in (2, 3)]) == ""
        write(4)

    assert row.stored() == [1, 2, 3, 4]


@pytest.mark.slow
@pytest.mark.parametrize("name", PROCESSORS)
def test_child_of_a_handler_has_the_applications_signal_handlers(blocking_row):
    row, results = blocking_row, []
    before = signal_state()

    def compare():
        assert signal_state() == before

    row.callback = lambda: results.append(in_a_fork(compare))
    row.open()
    row.write(1)

    assert results == [""]
    assert row.stored() == [1]


def signal_state():
    return (
        signal.getsignal(signal.SIGTERM),
        signal.getsignal(signal.SIGINT),
        signal.pthread_sigmask(signal.SIG_BLOCK, ()),
    )


def test_child_that_is_terminated_immediately_ends():
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with stopping_on_sigterm(lambda: None, is_guest=False):
            child = multiprocessing.get_context("fork").Process(target=time.sleep, args=[120])
            child.start()
            child.terminate()
            child.join()
    finally:
        signal.signal(signal.SIGTERM, before)

    assert child.exitcode == -signal.SIGTERM
    assert signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, ())


def test_released_lock_is_free_although_a_child_still_has_its_descriptor(tmp_path):
    lock = FileLock(str(tmp_path), os.O_RDONLY)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=[lock.descriptor]):
        with pytest.raises(BlockingIOError):
            FileLock(str(tmp_path), os.O_RDONLY)
        lock.release()
        FileLock(str(tmp_path), os.O_RDONLY).release()


EXITING_CHILD = """
import os, sys
from exactlog.testing import Broker

with Broker(security=True) as broker:
    broker.produce("numbers", 1)
    if os.fork() == 0:
        sys.exit()
    assert os.wait()[1] == 0
    broker.restart()
    assert len(broker.records("numbers")) == 1
"""


@pytest.mark.slow
def test_child_that_exits_normally_keeps_the_temporary_files_of_its_parent():
    subprocess.run([sys.executable, "-c", EXITING_CHILD], check=True, timeout=300)
