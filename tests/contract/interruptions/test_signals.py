"""A signal handler may raise or close at any point of a blocking call.

Each write is then stored at most once, and an acknowledged one exactly once. The caller gets the handler's exception,
the handle works or says that it is closed, a closed directory is unlocked, and the program can exit.
"""

import asyncio
import subprocess
import sys
from contextlib import closing
from functools import partial
from itertools import count

import pytest
from confluent_kafka import Consumer, TopicPartition

from exactlog.eos import transaction_sync
from exactlog.storage.fs.directory_lock import DirectoryLock
from tests.contract.interruptions.blocking_handles import HANDLES, SqlProcessor
from tests.contract.interruptions.signal_points import Signal
from tests.contract.interruptions.signal_sweep import EVENTS
from tests.support.waiting import wait_until

OWNERS = ["table", "wal-embedded", "journal-embedded", "eventsourcing-embedded", "broker"]
READERS = ["table", "wal", "journal"]
CALLS = [
    *(f"{handle}:write" for handle in HANDLES),
    *(f"{handle}:read" for handle in READERS),
    *(f"{handle}:{call}" for handle in OWNERS for call in ("open", "close")),
]


def marks_of(call, event):
    """Each point of a processor takes two runs. So its cases run side by side, and Ctrl-C is left to the long tier."""
    if not call.startswith("processor"):
        return ()
    return pytest.mark.long if event == "ctrl-c" else pytest.mark.xdist_group(call.partition(":")[0])


# A handler has nothing to close before the opening has returned. A processor's `stop` only sets a flag.
CASES = [
    pytest.param(f"{call}:{event}", marks=marks_of(call, event))
    for call in CALLS
    for event in EVENTS
    if "close" not in event or not (call.endswith("open") or call.startswith(("processor", "block")))
]
SAMPLE = [
    *(f"{handle}:write:timeout" for handle in ("table", "wal-apply", "journal-update", "eventsourcing", "block")),
    *(f"{handle}:write:close-and-exit" for handle in ("table", "wal-apply", "journal-transaction")),
    *(f"table:{call}:timeout" for call in ("open", "read", "close")),
    "wal-embedded:close:ctrl-c",
]


@pytest.fixture
def sweep(pytestconfig, broker, tmp_path):
    def run_program(points, *cases):
        program = [sys.executable, "-m", "tests.contract.interruptions.signal_sweep"]
        command = [*program, broker.bootstrap_servers, tmp_path, points, *cases]
        done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr[-20_000:]
        return done.stdout.splitlines()

    return run_program


@pytest.mark.slow
@pytest.mark.quick
def test_handles_keep_their_promises_at_a_sample_of_points(sweep):
    assert sweep("6", *SAMPLE) == []


@pytest.mark.slow
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("case", CASES)
def test_handle_keeps_its_promises_at_every_point(sweep, case):
    assert sweep("all", case) == []


# --- points that a sample must not miss -------------------------------------------------------------------------------


def time_out():
    raise TimeoutError("from the signal handler")


def interrupt(call, place, visit=1):
    """Raise `TimeoutError` at a visit of a place during a call, and return the call's exception."""
    visits = count(1)
    signal = Signal(time_out, lambda _, here: here == place and next(visits) == visit, repeats_max=visit)
    error = signal.during(call)
    assert signal.place is not None, "the call no longer passes this place"
    return error


@pytest.fixture
def row(broker, tmp_path, handle):
    with closing(HANDLES[handle](broker.bootstrap_servers, tmp_path)) as opened:
        opened.open()
        yield opened


@pytest.mark.parametrize(
    ("handle", "place", "stored"),
    [
        ("block", "ConfluentClient.begin after begin_transaction", [2]),
        ("block", "called after commit_transaction", [1, 2]),
        ("journal-update", "Update.deciding after set", [2]),
        ("processor-concurrent", "CallPool.take_result after get", [1, 2]),
        ("processor", "OutputProducer.close after purge", [1, 2]),
    ],
)
def test_caller_gets_its_exception_and_the_next_write_works(row, place, stored):
    error = interrupt(partial(row.write, 1), place)
    row.write(2)
    assert (type(error), row.stored()) == (TimeoutError, stored)


@pytest.mark.parametrize("handle", ["table"])
def test_table_keeps_a_version_that_was_published_before_a_timeout(row):
    error = interrupt(partial(row.write, 1), "OsFilesystem.link after link")
    row.close()
    assert (type(error), row.stored()) == (TimeoutError, [1])


@pytest.mark.parametrize("handle", ["processor-sqlite"])
def test_processor_writes_rows_once_after_a_timeout_that_follows_their_savepoint(row):
    assert interrupt(partial(row.write, 1), "_Connection.execute_all after execute", visit=4) is None
    assert row.stored() == [1]


def test_async_handler_that_waits_during_a_timeout_does_not_continue_in_its_retry(broker, tmp_path, monkeypatch):
    is_retried, calls = asyncio.Event(), count()

    class Waiting(SqlProcessor):
        async def _handle(self, record, transaction):
            db = transaction.db
            if record.value() is not None:
                if next(calls) == 0:
                    monkeypatch.setattr(asyncio.get_running_loop()._selector, "select", interrupted_select)
                    await is_retried.wait()
                is_retried.set()
                db.execute("INSERT INTO numbers VALUES (1)")
                await asyncio.sleep(0)
                transaction.send(f"{self.name}-out", record.value())

    def interrupted_select(_timeout):
        monkeypatch.undo()
        time_out()

    row = Waiting(broker.bootstrap_servers, tmp_path)
    row.open()
    row.write(1)
    assert row.stored() == [1]


@pytest.mark.parametrize("handle", ["block"])
@pytest.mark.parametrize(
    ("place", "next_offset"),
    [("called after send_offsets_to_transaction", 0), ("called after commit_transaction", 1)],
)
def test_interrupted_block_rewinds_to_its_first_uncommitted_record(broker, row, place, next_offset):
    def copy(record):
        with transaction_sync(row.producer, consumer, records=[record]) as txn:
            txn.send(row.name, record.value())

    def poll():
        return wait_until(lambda: consumer.poll(0.1))

    for number in range(2):
        broker.produce(f"{row.name}-in", number)
    settings = {"group.id": row.name, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    with closing(Consumer(broker.client_config() | settings | {"fetch.wait.max.ms": 10})) as consumer:
        consumer.assign([TopicPartition(f"{row.name}-in", 0)])
        first, _dropped = poll(), poll()
        error = interrupt(partial(copy, first), place)
        for _ in range(next_offset, 2):
            copy(poll())

    assert (type(error), row.stored()) == (TimeoutError, [0, 1])
    assert hasattr(error, "__notes__") == (next_offset == 1)


@pytest.mark.parametrize("handle", ["broker"])
def test_broker_unlocks_its_directory_after_an_interrupted_stop_or_start(row):
    for call, place in [(row.close, "LoopThread.call at its start"), (row.open, "LoopThread.call after result")]:
        assert isinstance(error := interrupt(call, place), TimeoutError), error
        DirectoryLock(str(row.data_dir)).release()
