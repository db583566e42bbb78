"""The memory of deleted topics is freed."""

import gc
import platform
import subprocess
import sys
import weakref

import pytest

from exactlog.cli import process_memory
from exactlog.core.protocol.messages.delete_topics import DeleteTopicsRequest
from exactlog.storage.partition.lifetime import DELETED_IN_MEMORY, Lifetime
from exactlog.testing import Broker
from tests.support.raw_client import RawClient, batch_of
from tests.support.waiting import async_wait_until, wait_until

THREAD_PROGRAM = """
import ctypes, mmap, pathlib, threading
from exactlog.cli.process_memory import reuse_buffers

def resident():
    return int(pathlib.Path("/proc/self/statm").read_text().split()[1]) * mmap.PAGESIZE

reuse_buffers()
before = resident()
thread = threading.Thread(target=lambda: b"x" * 30_000_000)
thread.start()
thread.join()
ctypes.CDLL(None).malloc_trim(0)
print(resident() - before)
"""


@pytest.mark.slow
@pytest.mark.parametrize("flush_mode", ["commit", "interval", "none"])
def test_broker_keeps_no_reference_to_a_deleted_partition(flush_mode):
    with Broker(config={"flush.mode": flush_mode}) as broker, RawClient(broker.port) as raw:
        topic = raw.create_topic()
        other = raw.create_topic()
        raw.produce(topic, batch_of(b"v"))
        lifetime = weakref.ref(broker._running_node().services.topics.open_partition(topic.name, 0).lifetime)
        raw.ask(DeleteTopicsRequest(topic_names=(topic.name,)), 5)

        def is_freed():
            raw.produce(other, batch_of(b"v"))  # the last group commit may still refer to its partitions
            gc.collect()
            return lifetime() is None

        wait_until(is_freed)


@pytest.mark.slow
async def test_idle_broker_collects_deleted_partitions_that_were_frozen(monkeypatch):
    monkeypatch.setattr(process_memory, "_IDLE_CHECK_S", 0.01)
    cycle = [Lifetime() for _ in range(200)]
    DELETED_IN_MEMORY.update(cycle)
    lifetime = weakref.ref(cycle[0])
    cycle.append(cycle)
    gc.freeze()
    del cycle

    process_memory.release_when_idle()

    await async_wait_until(lambda: lifetime() is None)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is tuned")
def test_buffer_that_a_thread_has_freed_returns_to_the_kernel():
    assert int(subprocess.check_output([sys.executable, "-c", THREAD_PROGRAM])) < 10_000_000
