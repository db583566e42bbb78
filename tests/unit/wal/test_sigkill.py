"""SIGKILL of a WAL writer at each of its steps, and of the broker during writes."""

import asyncio
import json
import signal
import subprocess
import sys

import pytest

from exactlog.client import ClientSettings
from exactlog.core.model.errors import ExactlogError
from exactlog.wal import Wal
from tests.contract.wal_backends import new_namespace
from tests.support.waiting import async_wait_until
from tests.unit.wal import killed_writer
from tests.unit.wal.killed_writer import WRITTEN

pytestmark = pytest.mark.slow

NO_STEP = -1


def run_writer(bootstrap, namespace, step, way):
    command = [sys.executable, killed_writer.__file__, bootstrap, namespace, str(step), way]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def told(ran):
    lines = [json.loads(line) for line in ran.stdout.splitlines()]
    written, marked = {3: 0, 4: 0}, {3: 0, 4: 0}
    for line in lines:
        if "last" in line:
            written[line["table"]] = line["last"]
        elif "marked" in line:
            marked[line["table"]] = line["marked"]
    return [line["step"] for line in lines if "step" in line], written, marked


def check_region(bootstrap, namespace, written, marked):
    """Check that acknowledged writes and marks survive, a two-table write is atomic, and the region is writable."""
    with Wal.open_sync(f"kafka://{bootstrap}", namespace=namespace, clean_interval_s=None) as wal:
        region = wal.open_region(1, create=True)
        last = {table: region.sequence_num(table) for table in WRITTEN}
        assert (last[3] == 4) == (last[4] >= 2)
        for table, payloads in WRITTEN.items():
            assert last[table] >= written[table]
            if last[table]:
                entries = [(entry.sequence, entry.payload) for entry in region.read(table)]
                first = last[table] - len(entries) + 1
                assert entries == [(number, payloads[number - 1]) for number in range(first, last[table] + 1)]
                assert first - 1 >= marked[table]
        assert region.write(3, [b"next"]) == last[3] + 1


@pytest.mark.parametrize(
    ("way", "write_steps"),
    [("direct", {"before append", "after append"}), ("transactions", {"before commit", "after produce"})],
    ids=["direct", "transactions"],
)
def test_writer_killed_at_any_step_loses_no_acknowledged_write(exactlog_broker, way, write_steps):
    bootstrap = exactlog_broker.bootstrap_servers
    whole = run_writer(bootstrap, new_namespace(), NO_STEP, way)
    assert whole.returncode == 0, whole.stderr
    steps, written, marked = told(whole)
    assert (written, marked) == ({3: 4, 4: 3}, {3: 4, 4: 0})
    assert {*write_steps, "after delete_records", "before create_topic"} <= set(steps)

    for step in range(len(steps)):
        namespace = new_namespace()
        killed = run_writer(bootstrap, namespace, step, way)
        assert killed.returncode == -signal.SIGKILL, f"{step} {steps[step]}: {killed.stderr}"
        _, written, marked = told(killed)

        check_region(bootstrap, namespace, written, marked)


async def test_broker_killed_during_writes_loses_no_acknowledged_write(exactlog_own_broker):
    broker = exactlog_own_broker
    url = f"kafka://{broker.bootstrap_servers}"
    acknowledged = {}
    is_over = asyncio.Event()

    async def write(region, table):
        """Write consecutive entries. After an error, read the last sequence to find out where to continue."""
        while not is_over.is_set():
            last = acknowledged.get(table, 0)
            try:
                acknowledged[table] = await region.write(table, [b"%d" % (last + 1)], expected_last=last)
            except ExactlogError:
                acknowledged[table] = await region.sequence_num(table)

    async with Wal.open(url, settings=ClientSettings(deadline_ms=60_000)) as wal:
        region = await wal.open_region(1, create=True)
        writers = [asyncio.create_task(write(region, table)) for table in range(4)]
        for _ in range(4):
            before = sum(acknowledged.values())
            await async_wait_until(lambda before=before: sum(acknowledged.values()) >= before + 40)
            await asyncio.to_thread(broker.kill)
            await asyncio.to_thread(broker.restart)
        is_over.set()
        await asyncio.gather(*writers)
        region._writer.is_closed = True  # as after a crash, no snapshot is written

    async with Wal.open(url) as wal:
        region = await wal.open_region(1)
        for table, last in acknowledged.items():
            assert await region.sequence_num(table) == last
            entries = [(entry.sequence, entry.payload) async for entry in region.read(table)]
            assert entries == [(number, b"%d" % number) for number in range(1, last + 1)]
