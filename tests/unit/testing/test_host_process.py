"""Embedded brokers and blocking APIs in a process that changes its directory, its clock or its threads."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from exactlog.errors import DirectoryLockedError, JournalError
from exactlog.journal import Journals
from exactlog.testing import Broker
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
