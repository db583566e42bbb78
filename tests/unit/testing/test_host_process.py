"""Embedded brokers and blocking APIs in a process that changes its directory, its clock or its threads."""

import asyncio
import os
import subprocess
import sys
import time
from datetime import timedelta
from pathlib import Path
from unittest import mock
from uuid import UUID

import pytest
import time_machine
from confluent_kafka import Producer

from exactlog.errors import ConfigError, DirectoryLockedError, JournalError
from exactlog.journal import Journals
from exactlog.testing import Broker, Cluster
from exactlog.user_paths import user_path
from exactlog.wal import Wal

GEVENT = "from gevent import monkey; monkey.patch_all()\n"
WITHOUT_UVLOOP = "import sys; sys.modules['uvloop'] = None\n"
PATCHES = {
    "gevent": GEVENT,
    "gevent-after-import": "from exactlog.testing import Broker\nfrom exactlog.journal import Journals\n" + GEVENT,
    "freezegun": "import freezegun; freezegun.freeze_time('2019-03-01').start()\n",
    "time-machine-past": "import time_machine; time_machine.travel(1.5e9, tick=False).start()\n",
    "time-machine-future": "import time_machine; time_machine.travel(4e9).start()\n",
}
OPTIONS = """
import pytest

@pytest.fixture(scope="session")
def exactlog_options():
    return {"registry": True, "config": {"num.partitions": 3}}
"""
APPLICATION = """
import asyncio
import pytest
from confluent_kafka import Consumer, Producer
from exactlog.client.registry import RegistryClient
from exactlog.journal import Journals
from exactlog.wal import Wal

def test_clients(exactlog_own_broker):
    broker = exactlog_own_broker
    broker.reset()
    producer = Producer(broker.client_config())
    producer.produce("orders", b"x", partition=2)
    assert producer.flush(30) == 0
    broker.kill()
    broker.restart()
    consumer = Consumer({**broker.client_config(), "group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["orders"])
    assert consumer.poll(30).value() == b"x"
    consumer.close()
    with pytest.raises(TimeoutError):
        broker.records("orders", count=2, timeout_s=0.05)
    assert RegistryClient(broker.registry_url).request("POST", "/subjects/s/versions", {"schema": '"int"'})["id"] == 1

def test_two_blocking_handles(exactlog_broker):
    url = f"kafka://{exactlog_broker.bootstrap_servers}"
    with Journals.open_sync(url, store="sqlite:///store.db") as journals, Wal.open_sync("embedded:wal") as wal:
        region = wal.open_region(1, create=True)
        region.write(1, [b"entry"])
        journals["events", "a"].append([1])
        assert [record.event for record in journals["events", "a"].read()] == [1]
        assert [entry.payload for entry in region.scan()] == [b"entry"]
        with pytest.raises(RuntimeError):
            asyncio.get_running_loop()
"""
FIRST_REQUESTS = """
from concurrent.futures import ThreadPoolExecutor

def view(user):
    with journals().transaction() as transaction:
        transaction.append(journals()["carts", user], ["closed"])
    return journals()

with ThreadPoolExecutor(8) as pool:
    (handle,) = set(pool.map(view, range(8)))
handle.close()
"""
SUSPENDED_TASKS = """
import asyncio, threading
from concurrent.futures import ThreadPoolExecutor
from exactlog.wal import Wal

def wait_in_callback(_):
    task = asyncio.current_task()
    is_waiting.set()
    may_continue.wait()
    assert asyncio.current_task() is task

async def write_in_coroutine():
    task = asyncio.current_task()
    print(written.write(1, [b"b"]))
    assert asyncio.current_task() is task

is_waiting, may_continue = threading.Event(), threading.Event()
with Wal.open_sync("embedded:first") as first, Wal.open_sync("embedded:second") as second:
    scanned, written = first.open_region(1, create=True), second.open_region(1, create=True)
    scanned.write(1, [b"entry"])
    with ThreadPoolExecutor(1) as pool:
        scan = pool.submit(lambda: [entry.payload for entry in scanned.scan(on_progress=wait_in_callback)])
        is_waiting.wait()
        print(written.write(1, [b"a"]))
        may_continue.set()
        print(scan.result())
    asyncio.run(write_in_coroutine())
"""


@pytest.mark.slow
def test_task_that_waits_in_one_greenlet_does_not_block_another_handle(tmp_path):
    command = [sys.executable, "-c", GEVENT + SUSPENDED_TASKS]

    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=90, check=False)

    assert (done.stdout, done.returncode) == ("1\n[b'entry']\n2\n", 0), done.stderr
    assert "exactlog" not in done.stderr  # not even at exit


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after"), [("", ""), (GEVENT, ""), ("", GEVENT)], ids=["threads", "gevent", "gevent-preload"]
)
def test_gunicorn_recipe_opens_one_handle_for_concurrent_requests(tmp_path, before, after):
    guide = (Path(__file__).parents[3] / "docs" / "event-journal.md").read_text()
    recipe = guide.split("## Django and gunicorn")[1].split("```")[1].removeprefix("python")
    assert "127.0.0.1:9092" in recipe
    with Broker() as broker:
        program = before + recipe.replace("127.0.0.1:9092", broker.bootstrap_servers) + after + FIRST_REQUESTS
        subprocess.run([sys.executable, "-c", program], cwd=tmp_path, timeout=90, check=True)


@pytest.mark.slow
@pytest.mark.parametrize("loop", ["", WITHOUT_UVLOOP], ids=["uvloop", "asyncio"])
@pytest.mark.parametrize("patch", PATCHES)
def test_fixtures_work_in_a_patched_process(tmp_path, patch, loop):
    (tmp_path / "conftest.py").write_text(loop + PATCHES[patch] + OPTIONS)
    (tmp_path / "test_app.py").write_text(APPLICATION)
    command = [sys.executable, "-m", "pytest", "-p", "exactlog.testing.pytest_plugin", "--tb=short"]
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    done = subprocess.run(
        command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=90, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.slow
def test_freezegun_does_not_import_the_lazy_names():
    program = f"import sys, exactlog.testing\n{PATCHES['freezegun']}print('exactlog.testing.broker' in sys.modules)"

    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"


@pytest.fixture
def elsewhere(tmp_path, monkeypatch):
    """An empty directory. The test starts in its parent, which is also the home directory."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    (tmp_path / "elsewhere").mkdir()
    return tmp_path / "elsewhere"


@pytest.mark.parametrize("start", [".", "~"])
def test_logs_stay_where_they_were_opened(tmp_path, elsewhere, start):
    journals = Journals.open_sync(f"embedded:{start}/events", store=f"sqlite:///{start}/store.db")
    wal = Wal.open_sync(f"embedded:{start}/wal")
    broker = Broker(f"{start}/data", config={"audit.log.file": f"{start}/audit"})
    os.chdir(elsewhere)
    journals["orders", "a"].append([1])
    wal.open_region(1, create=True).write(1, [b"entry"])
    with broker:
        broker.create_topic("orders")
    journals.close()
    wal.close()

    assert list(elsewhere.iterdir()) == []
    assert {"events", "store.db", "wal", "data", "audit"} <= {path.name for path in tmp_path.iterdir()}
    with Journals.open_sync(f"embedded:{tmp_path}/events") as journals:
        assert [record.event for record in journals["orders", "a"].read()] == [1]


def test_existing_directory_named_tilde_stays_in_use(tmp_path, elsewhere):
    Path("~/events").mkdir(parents=True)

    assert user_path("~/events") == tmp_path / "~" / "events"


def test_registry_without_its_extras_names_both(monkeypatch):
    monkeypatch.setitem(sys.modules, "exactlog.http.server", None)
    monkeypatch.setitem(sys.modules, "grpc_tools", None)

    with pytest.raises(ConfigError, match=r"exactlog\[http,registry\]"), Broker(registry=True):
        pass


def test_journals_are_open_until_closed(tmp_path):
    journals = Journals.open_sync(f"embedded:{tmp_path}")
    journal = journals["orders", "a"]
    assert journal.append([1]).seq_nr == 1
    with pytest.raises(DirectoryLockedError, match=r"close\(\)"):
        Journals.open_sync(f"embedded:{tmp_path}")

    journals.close()
    journals.close()

    with pytest.raises(JournalError):
        journal.append([2])


@pytest.mark.slow
def test_program_that_never_closes_exits_quietly_and_keeps_its_events(tmp_path):
    program = """
import gc
from exactlog.journal import Journals
journal = Journals.open_sync("embedded:events", store="sqlite:///store.db")["orders", "a"]
gc.collect()
print(journal.append([1]).seq_nr)
"""
    for expected in (b"1\n", b"2\n"):
        assert (
            subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, stderr=subprocess.STDOUT) == expected
        )


@pytest.mark.slow
def test_embedded_journal_works_while_the_program_exits(tmp_path):
    program = """
import atexit
from exactlog.journal import Journals
journals = Journals.open_sync("embedded:events", store="sqlite:///store.db", replicate=("orders",))
atexit.register(lambda: print(journals["orders", "b"].append([1]).seq_nr))
"""
    command = [sys.executable, "-c", program]

    assert subprocess.check_output(command, cwd=tmp_path, stderr=subprocess.STDOUT, timeout=60) == b"1\n"


@pytest.mark.slow
def test_forked_worker_keeps_no_socket_of_a_killed_broker():
    program = """
import multiprocessing, socket, time
from exactlog.testing import Broker

def work():
    started.set()
    time.sleep(60)

forking = multiprocessing.get_context("fork")
started = forking.Event()
with Broker(http=True) as broker, socket.create_connection(("127.0.0.1", broker.port), timeout=10) as client:
    broker.produce("orders", "a")
    forking.Process(target=work, daemon=True).start()
    assert started.wait(30)
    broker.produce("orders", "b")
    broker.kill()
    broker.restart()
    print(client.recv(1), [record.value for record in broker.records("orders")])
"""
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "b'' [b'a', b'b']\n"


def test_broker_does_not_call_the_applications_mock_of_sleep():
    with mock.patch("asyncio.sleep", wraps=asyncio.sleep) as sleep, Broker() as broker:
        broker.produce("orders", "a")
        with pytest.raises(TimeoutError):
            broker.records("orders", count=2, timeout_s=0.05)

    assert sleep.call_args_list == []


@pytest.mark.slow
@pytest.mark.parametrize("frozen_s", [1_500_000_000, 4_000_000_000])
def test_cluster_accepts_real_and_frozen_timestamps(frozen_s):
    real_s = int(time.time())
    errors = []
    with time_machine.travel(frozen_s, tick=False), Cluster(size=1) as cluster:
        producer = Producer(cluster.client_config())
        for seconds in (real_s, frozen_s):
            producer.produce("orders", timestamp=seconds * 1000, on_delivery=lambda error, _: errors.append(error))
            producer.flush(30)

    assert errors == [None, None]


def test_clock_advanced_by_a_float_stays_in_whole_milliseconds(exactlog_own_broker, exactlog_clock):
    exactlog_clock.advance_ms(timedelta(days=30).total_seconds() * 1000)

    assert isinstance(exactlog_clock.now_ms(), int)
    exactlog_own_broker.produce("orders", "a")
    assert [record.value for record in exactlog_own_broker.records("orders")] == [b"a"]


def test_uuid_key_is_written_without_quotes(exactlog_broker, exactlog_topic):
    exactlog_broker.produce(exactlog_topic, "a", key=UUID(int=7))

    assert exactlog_broker.records(exactlog_topic)[0].key == b"00000000-0000-0000-0000-000000000007"


def test_timeout_names_the_event_loop_that_the_wait_blocked(exactlog_broker, exactlog_topic, exactlog_faults):
    def messages():
        with pytest.raises(TimeoutError) as records:
            exactlog_broker.records(exactlog_topic, count=1, timeout_s=0)
        with pytest.raises(TimeoutError) as hits:
            exactlog_faults.drop("EndTxn").wait_for_hits(timeout_s=0)
        return f"{records.value} {hits.value}"

    async def in_a_loop():
        return messages()

    assert "to_thread" not in messages()
    assert asyncio.run(in_a_loop()).count("to_thread") == 2
