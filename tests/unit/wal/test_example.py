"""The example table store keeps every acknowledged value after a kill."""

import asyncio
import itertools
import json
import runpy
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from exactlog.wal import RegionFenced, WriteOutcomeUnknownError

PROGRAM = Path(__file__).parents[3] / "examples" / "table_store.py"


@pytest.fixture
def store(tmp_path):
    def run(*arguments):
        return subprocess.run(
            [sys.executable, PROGRAM, tmp_path, *map(str, arguments)], capture_output=True, text=True, check=False
        )

    return run


def shown(store):
    return json.loads(store("show").stdout)


@pytest.mark.slow
def test_killed_store_recovers_and_does_not_replay_flushed_tables(store):
    assert store("put", 1, "a", "one").returncode == 0

    killed = store("fill", 2, 20)

    assert killed.returncode == -signal.SIGKILL
    promised = killed.stdout.splitlines()
    assert len(promised) == 20
    expected = {"1": {"a": "one"}, "2": {f"key {number}": f"value {number}" for number in range(20)}}
    assert shown(store) == {"replayed": 21, "tables": expected}

    assert store("flush", 2).returncode == 0
    assert shown(store) == {"replayed": 1, "tables": expected}
    assert store("put", 2, "key 3", "another").returncode == 0
    expected["2"]["key 3"] = "another"
    assert shown(store) == {"replayed": 2, "tables": expected}


@pytest.mark.slow
def test_unknown_command_prints_the_usage(store):
    assert "table_store.py DIR put" in store("nothing").stderr


async def test_flushes_among_concurrent_puts_lose_nothing(tmp_path):
    async def write(key):
        await opened.put(1, key, key.upper())
        if key in "ac":
            await opened.flush(1)

    open_store = runpy.run_path(PROGRAM)["TableStore"]
    async with open_store(tmp_path) as opened:
        for keys in ("abc", "defgh"):  # the puts of each round share a group commit
            await asyncio.gather(*map(write, keys))
    async with open_store(tmp_path) as reopened:
        assert reopened.memtables == {1: {key: key.upper() for key in "abcdefgh"}}
        assert reopened.replayed == 5


@pytest.fixture
def log_url(request):
    return f"kafka://{request.getfixturevalue(request.param).bootstrap_servers}"


@pytest.mark.slow
@pytest.mark.parametrize(
    "log_url",
    [pytest.param("exactlog_broker", marks=pytest.mark.quick), pytest.param("apache_kafka", marks=pytest.mark.peer)],
    indirect=True,
)
async def test_fifty_handovers_under_load_keep_every_acknowledged_entry(tmp_path, log_url):
    async def write(store, table, has_flushed):
        with suppress(RegionFenced, WriteOutcomeUnknownError):
            while not is_done:
                for key in map(str, itertools.islice(numbers, table)):
                    await store.put(table, key, "value")
                    acknowledged.add((table, key))
                await store.flush(table)
                has_flushed.set()

    async def own(has_flushed):
        async with open_store(tmp_path, log_url) as store:
            assert acknowledged <= {(table, key) for table, rows in store.memtables.items() for key in rows}
            await asyncio.gather(*(write(store, table, has_flushed) for table in (1, 2, 3)))

    open_store = runpy.run_path(PROGRAM)["TableStore"]
    numbers = itertools.count()
    acknowledged = set()
    is_done = False
    async with asyncio.TaskGroup() as owners:
        for _ in range(51):
            has_flushed = asyncio.Event()
            owners.create_task(own(has_flushed))
            await has_flushed.wait()
        is_done = True
    await own(asyncio.Event())
    assert len(acknowledged) >= 51 * 3
