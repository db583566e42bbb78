"""The memory use of a scan does not depend on the number of entries."""

import asyncio
import json
import subprocess
import sys

import pytest

from exactlog.core.wal.log_entry_format import LogKey
from exactlog.wal import MemoryBackend, Wal
from exactlog.wal.ports import StoredRecord, TopicBounds
from tests.contract.wal_backends import new_namespace
from tests.peers import PROJECT
from tests.support.memory_peak import allocated_bytes
from tests.support.stored_bytes import encode_log_key

COUNT = 50_000
MILLION = 1_000_000
BATCH = 5_000


class LongLog(MemoryBackend):
    """A backend that generates records as they are read, so that it stores none."""

    async def bounds(self, topic):
        end = COUNT if "_data_" in topic else 0
        return TopicBounds(0, end, end)

    async def read(self, topic, start, end):
        for offset in range(start, end):
            yield StoredRecord(offset, encode_log_key(LogKey(1, offset % 2, offset // 2 + 1)), b"\x00x")


@pytest.mark.own_process
@pytest.mark.slow
async def test_scan_of_many_small_entries_uses_constant_memory():
    loop = asyncio.get_running_loop()
    log = LongLog()
    for topic in ("wal_meta_1", "wal_data_1"):
        await log.create_topic(topic, {})
    async with Wal.open(log, clean_interval_s=None) as wal:
        region = await wal.open_region(1)

        async def scan():
            count = 0
            async for _ in region.scan():
                count += 1
            assert count == COUNT

        peak = await asyncio.to_thread(allocated_bytes, lambda: asyncio.run_coroutine_threadsafe(scan(), loop).result())

    assert peak < 200_000


@pytest.mark.slow
@pytest.mark.parametrize("entry_count", [MILLION, pytest.param(10 * MILLION, marks=pytest.mark.long)])
async def test_scan_of_millions_of_entries_from_a_broker_uses_constant_memory(exactlog_own_broker, entry_count):
    bootstrap, namespace = exactlog_own_broker.bootstrap_servers, new_namespace()
    async with Wal.open(f"kafka://{bootstrap}", namespace=namespace) as wal:
        region = await wal.open_region(1, create=True)
        for batch in range(entry_count // BATCH):
            await region.write(batch % 5, [b"%d" % number for number in range(BATCH)])

    program = [sys.executable, "-m", "tests.unit.wal.scanning_program", bootstrap, namespace]
    scanning = await asyncio.create_subprocess_exec(*program, cwd=PROJECT, stdout=subprocess.PIPE)
    output, _ = await scanning.communicate()

    told = json.loads(output)
    assert told["count"] == entry_count
    assert told["grown_bytes"] < 16 * 1024 * 1024
