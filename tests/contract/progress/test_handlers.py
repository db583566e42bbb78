"""Each kind of handler finishes its work, whatever Python's collector, task factory and shutdown do meanwhile."""

import asyncio
import gc
import subprocess
import sys
import threading
import weakref
from concurrent.futures import wait

import pytest

from exactlog.testing import Broker
from tests.contract.progress.handler_kinds import INPUTS, KINDS, add_input, in_thread, name_of, run_kind
from tests.support.waiting import wait_until


@pytest.fixture
def broker():
    with Broker() as broker:
        yield broker


class Service:
    """Keeps the calls waiting. Like asyncio's protocol of a stream, it refers only weakly to an async caller."""

    def __init__(self):
        self.calls = []
        self._replies = weakref.WeakSet()
        self._is_open = threading.Event()
        self._lock = threading.Lock()

    def plain(self, *_):
        self.calls.append("began")
        self._is_open.wait()
        self.calls.append("ended")

    async def awaited(self, *_):
        reply = asyncio.Future()
        with self._lock:
            self._replies.add(reply)
            if self._is_open.is_set():
                reply.set_result(None)
        reply.get_loop().call_soon(self.calls.append, "began")  # only once the call is suspended
        await reply
        self.calls.append("ended")

    def respond(self):
        with self._lock:
            self._is_open.set()
            for reply in self._replies:
                reply.get_loop().call_soon_threadsafe(reply.set_result, None)


def check_all_finish(broker, folder, kinds, **options):
    """Run the kinds side by side, because each start and each full collection takes a while."""
    services = {kind: Service() for kind in kinds}
    runs = {}
    for kind, service in services.items():
        add_input(broker, kind)
        handlers = {"plain": service.plain, "awaited": service.awaited}
        runs[kind] = in_thread(run_kind, kind, broker.bootstrap_servers, folder, **handlers, **options)
    wait_until(lambda: all(services[kind].calls or runs[kind].done() for kind in kinds))

    gc.collect()
    for service in services.values():
        service.respond()

    assert wait(runs.values(), timeout=60).not_done == set(), [kind for kind in kinds if not runs[kind].done()]
    for kind, service in services.items():
        runs[kind].result()
        assert service.calls.count("ended") == INPUTS, kind
        if "projection" not in kind:
            broker.wait_until_consumed(name_of(kind), name_of(kind))


def test_each_kind_of_handler_outlasts_a_garbage_collection(broker, tmp_path):
    check_all_finish(broker, tmp_path, KINDS)


@pytest.mark.slow
def test_each_asyncio_worker_finishes_with_eager_tasks(broker, tmp_path):
    kinds = [kind for kind in KINDS if kind.startswith(("run_async", "asyncio"))]
    check_all_finish(broker, tmp_path, kinds, task_factory=asyncio.eager_task_factory)


def run_program(pytestconfig, program, *arguments):
    command = [sys.executable, "-c", program, *map(str, arguments)]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


MAILER = """
import pathlib, sys, threading, time
from tests.contract.progress.handler_kinds import KINDS, name_of, run_kind

address, folder = sys.argv[1], pathlib.Path(sys.argv[2])

def send(kind):
    threading.main_thread().join()
    time.sleep(0.2)
    if not threading.current_thread().daemon:  # a daemon would finish only by luck
        (folder / f"{name_of(kind)}.mail").touch()

def run(kind):
    def plain(*_):
        threading.Thread(target=send, args=[kind]).start()

    async def awaited(*_):
        plain()

    run_kind(kind, address, folder, plain=plain, awaited=awaited)

runs = [threading.Thread(target=run, args=[kind]) for kind in KINDS]
for each in runs:
    each.start()
for each in runs:
    each.join()
"""


@pytest.mark.slow
def test_thread_of_each_kind_of_handler_finishes_before_the_exit(pytestconfig, broker, tmp_path):
    for kind in KINDS:
        add_input(broker, kind)

    run_program(pytestconfig, MAILER, broker.bootstrap_servers, tmp_path)

    assert {path.stem for path in tmp_path.glob("*.mail")} == set(map(name_of, KINDS))


LEAVER = """
import asyncio, sys, threading
from exactlog.journal import Journals

is_blocked = threading.Event()

def block(*_):
    is_blocked.set()
    threading.Event().wait()

async def start():
    global opening, running
    opening = Journals.open(sys.argv[1])
    journals = await opening.__aenter__()
    await journals["carts", "ann"].append([1])
    running = asyncio.create_task(journals.projection("totals", "carts", block).run())
    await asyncio.to_thread(is_blocked.wait)

asyncio.new_event_loop().run_until_complete(start())
"""


@pytest.mark.slow
def test_program_exits_although_it_left_its_loop_during_a_call(pytestconfig, broker):
    assert run_program(pytestconfig, LEAVER, broker.bootstrap_servers) == ""


PRELOADED = """
import sys
from exactlog.concurrency.interrupts import CloseGuard
from exactlog.journal import Journals
guard = CloseGuard()

import gevent.event, gevent.monkey
gevent.monkey.patch_all()

with Journals.open_sync(sys.argv[1]) as journals:
    appended = journals["carts", "ann"].append([1])
    for database in (None, f"sqlite:///{sys.argv[2]}/view.db"):
        view = journals.projection(f"in-{bool(database)}", "carts", lambda *_: print("applied"), database=database)
        view.run(follow=False)
        view.wait_for(appended)

gevent.spawn(guard.call, gevent.event.Event().wait)
gevent.sleep(0)
guard.close(lambda: print("closed"))
print("returned")
"""


@pytest.mark.slow
def test_projection_and_close_work_if_gevent_patches_after_the_import(pytestconfig, broker, tmp_path):
    output = run_program(pytestconfig, PRELOADED, broker.bootstrap_servers, tmp_path)

    assert output.split() == ["applied", "applied", "closed", "returned"]
