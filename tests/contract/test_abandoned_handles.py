"""A program that abandons a blocking iterator, block or handle neither hangs nor prints an error.

Each case runs in its own process, because a deadlock in a finalizer stops that process's garbage collector for good.
"""

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.quick]

PREAMBLE = """
import faulthandler, gc, threading

faulthandler.dump_traceback_later(120, exit=True)
gc.disable()

def abandon(thing):
    cycle = [thing]
    cycle.append(cycle)

def started(generator):
    next(generator)
    return generator

async def collect():
    gc.collect()

def finish_cleanups():
    for thread in threading.enumerate():
        if thread.name == "exactlog-cleanup":
            thread.join()
"""
WAL = """
from exactlog.wal import Wal

def open_and_write():
    wal = Wal.open_sync("embedded:log")
    region = wal.open_region(1, create=True)
    region.write(3, [b"entry"])
    return wal, region.loop, region.scan
"""
JOURNALS = """
from exactlog.journal import Journals

def open_and_write():
    journals = Journals.open_sync("embedded:log")
    journal = journals["accounts", "ada"]
    with journal.for_writing(int, lambda count, _: count + 1) as account:
        account.append({"amount": 1})
    return journals, journals.loop, journal.read
"""
ITERATORS = """
handle, loop, read = open_and_write()
abandon(started(read()))
loop.wait(collect())
print(len(list(read())))

def read_and_close():
    with handle:
        yield from read()

outlives_its_handle = started(read())
abandon(started(read_and_close()))
loop.submit(collect()).result()
finish_cleanups()
del outlives_its_handle

handle, loop, read = open_and_write()  # fails if the directory is still locked
print(len(list(read())))
unfinished_at_exit = started(read())
"""
TRANSACTION = """
journals, loop, read = open_and_write()

def deposit(amount):
    with journals.transaction("deposits") as transaction:
        with transaction.for_writing(journals["accounts", "ada"], int, lambda count, _: count + 1) as account:
            account.append({"amount": amount})
            yield

abandon(started(deposit(2)))
loop.wait(collect())
list(deposit(3))
print(*[record.event["amount"] for record in read()])
unfinished_at_exit = started(deposit(4))
"""
APPLICATION = """
from eventsourcing.application import Application
from eventsourcing.domain import Aggregate
from exactlog.storage.fs.directory_lock import DirectoryLock

env = {"PERSISTENCE_MODULE": "exactlog.journal.eventsourcing", "EXACTLOG_URL": "embedded:log"}
application = Application(env=env)
application.save(Aggregate())
loop = application.factory._log_reference.log.journals.loop

# An old application is freed by its reference count in the middle of a young collection, which runs its `__del__`.
gc.collect()
abandon(application)
del application

async def wait_for_collecting_thread():
    thread = threading.Thread(target=gc.collect, args=(0,))
    thread.start()
    thread.join()

loop.submit(wait_for_collecting_thread()).result()
finish_cleanups()
with DirectoryLock("log"):  # fails if the directory is still locked
    print("closed")
"""


def output_of(program, directory):
    command = [sys.executable, "-c", PREAMBLE + program]
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True, timeout=180, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr
    return done.stdout.split()


@pytest.mark.parametrize("library", [WAL, JOURNALS], ids=["wal", "journals"])
def test_unfinished_iterators_block_neither_the_handle_nor_the_exit(tmp_path, library):
    assert output_of(library + ITERATORS, tmp_path) == ["1", "2"]


def test_abandoned_transaction_writes_nothing_and_lets_the_next_one_commit(tmp_path):
    assert output_of(JOURNALS + TRANSACTION, tmp_path) == ["1", "3"]


def test_application_collected_in_a_thread_that_its_log_waits_for_is_closed(tmp_path):
    assert output_of(APPLICATION, tmp_path) == ["closed"]
