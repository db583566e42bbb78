"""Without syncs, a lone client commits immediately, and clients read in one loop iteration share a group commit."""

import asyncio

import pytest

from exactlog.core.model.error_code import ErrorCode
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.storage.fs.filesystem import MemoryFilesystem
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.settings import FlushMode
from tests.support.partitions import DataDirectory, ManualClock, batch_of, decode_header


class Served:
    """One partition with a commit scheduler on the running loop."""

    def __init__(self, flush_mode):
        self.metrics = Registry()
        self.disk = DataDirectory(MemoryFilesystem(), flush_mode=flush_mode)
        self.scheduler = CommitScheduler(
            self.disk.engine,
            flush_mode=flush_mode,
            publishes_in_round=flush_mode is FlushMode.COMMIT,
            loop=asyncio.get_running_loop(),
            clock=ManualClock(),
            metrics=self.metrics,
            on_sync_failed=pytest.fail,
        )
        self.disk.store._mark_dirty = self.scheduler.mark_dirty
        self.partition = self.disk.make(TopicPartition("orders", 0))

    @property
    def rounds(self):
        return self.metrics.snapshot()["exactlog_rounds_total"]

    def read(self, reader):
        """Append a batch as a request from `reader` would. Return a list that receives the commit result."""
        told = []
        batch = batch_of(b"value")
        self.scheduler.hold()
        self.partition.append(decode_header(batch), memoryview(batch), now_ms=0)
        self.partition.when_committed(told.append)
        self.scheduler.release(reader)
        return told

    def close(self):
        self.scheduler.stop()
        self.disk.close()


@pytest.fixture
async def serve():
    """Return a factory for `Served` objects, which are closed after the test."""
    made = []

    def make(flush_mode):
        made.append(Served(flush_mode))
        return made[-1]

    yield make
    for served in made:
        served.close()


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
async def test_lone_client_is_committed_immediately(serve, flush_mode):
    served = serve(flush_mode)
    served.read("a")
    await served.scheduler.flush()

    for expected in (2, 3):
        assert served.read("a") == [ErrorCode.NONE]
        assert served.rounds == expected


@pytest.mark.parametrize("flush_mode", [FlushMode.INTERVAL, FlushMode.NONE])
async def test_clients_read_in_one_loop_iteration_share_a_group_commit(serve, flush_mode):
    served = serve(flush_mode)

    told = [served.read(reader) for reader in ("a", "b", "c")]
    assert told == [[], [], []]
    await asyncio.sleep(0)

    assert told == [[ErrorCode.NONE]] * 3
    assert served.rounds == 1


async def test_second_read_of_a_client_commits_the_writes_of_others_too(serve):
    served = serve(FlushMode.NONE)

    told = [served.read(reader) for reader in ("a", "b", "b")]

    assert told == [[ErrorCode.NONE]] * 3
    await asyncio.sleep(0)
    assert served.rounds == 1


async def test_synced_group_commit_always_waits_for_the_loop(serve):
    served = serve(FlushMode.COMMIT)

    told = [served.read(reader) for reader in ("a", "a", "b")]

    assert told == [[], [], []]
    await served.scheduler.flush()
    assert told == [[ErrorCode.NONE]] * 3
    assert served.rounds == 1
