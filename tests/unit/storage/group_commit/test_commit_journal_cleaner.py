"""The cleaner ends and deletes commit journal files while rounds continue, on a real event loop."""

import asyncio
import errno
from concurrent.futures import ThreadPoolExecutor

import pytest

from exactlog.core.deltalog.commit_journal_format import print_journal_name
from exactlog.core.model.ids import TopicPartition
from exactlog.core.model.metrics import Registry
from exactlog.core.record.batch_format import decode_header
from exactlog.storage.engines import commit_journal_carryover as journal_remainder
from exactlog.storage.engines import commit_journal_engine as journal_engine
from exactlog.storage.group_commit.commit_journal_cleaner import FILE_AGE_MS_MAX, CommitJournalCleaner
from exactlog.storage.group_commit.scheduler import CommitScheduler
from exactlog.storage.group_commit.states import PublisherState
from exactlog.storage.settings import FlushMode
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from tests.support.partitions import (
    JOURNAL,
    ORDERS,
    ROOT,
    Ask,
    DataDirectory,
    batch_of,
    batches_of,
    values_of,
)


class Upkept:
    """A partition with a commit journal and its cleaner."""

    def __init__(self):
        self.filesystem = FailingFilesystem()
        self.disk = DataDirectory(self.filesystem, is_journaled=True)
        self.clock = self.disk.clock
        self.executor = ThreadPoolExecutor(1)
        self.failed_syncs = []
        self.rounds = CommitScheduler(
            self.disk.engine,
            flush_mode=FlushMode.COMMIT,
            publishes_in_round=False,
            loop=asyncio.get_running_loop(),
            clock=self.clock,
            metrics=Registry(),
            on_sync_failed=self.failed_syncs.append,
        )
        self.disk.store._mark_dirty = self.rounds.mark_dirty
        self.upkeep = CommitJournalCleaner(
            self.disk.engine,
            self.rounds,
            filesystem=self.filesystem,
            root=ROOT,
            unopened=lambda: self.unopened,
            executor=self.executor,
            clock=self.clock,
            on_sync_failed=self.failed_syncs.append,
        )
        self.unopened = []
        self.partition = self.disk.make()

    async def append(self, *batches, to=None):
        """Append each batch in its own round."""
        partition = to or self.partition
        for batch in batches:
            ask = Ask(partition.append(decode_header(batch), memoryview(batch), now_ms=self.clock.now_ms()))
            partition.when_committed(ask.tell)
            while ask.offset is None:  # noqa: ASYNC110  polling runs the loop under test
                await asyncio.sleep(0)

    async def look(self):
        """Run one check, and wait for the cleanup that it starts."""
        self.upkeep.poll()
        if self.upkeep._running is not None:
            await asyncio.wait([self.upkeep._running])

    @property
    def files(self):
        return sorted(self.filesystem.after_kill().list_names(JOURNAL))

    def left(self, key=ORDERS):
        """Return the values that a restart finds after a power cut."""
        with DataDirectory(self.filesystem.after_power_cut(), is_journaled=True) as disk:
            return values_of(disk.open(key))

    async def age(self):
        """Make the current file old enough to be deleted, and run the cleaner."""
        await self.look()
        self.clock.time_ms += FILE_AGE_MS_MAX
        await self.look()

    def close(self):
        self.rounds.stop()
        self.executor.shutdown()
        self.disk.close()


@pytest.fixture
async def upkept():
    made = Upkept()
    yield made
    made.close()


def names(*numbers):
    return [print_journal_name(number) for number in numbers]


VALUES = [b"%020d" % number for number in range(3)]


async def test_file_is_kept_until_it_is_old_or_full(upkept):
    await upkept.append(*batches_of(3))
    await upkept.look()
    upkept.clock.time_ms += FILE_AGE_MS_MAX - 1
    await upkept.look()

    assert upkept.files == names(1)


async def test_old_file_is_deleted_after_its_data_is_synced(upkept):
    await upkept.append(*batches_of(3))
    await upkept.look()
    upkept.clock.time_ms += FILE_AGE_MS_MAX
    await upkept.look()

    assert upkept.files == names(2), "versions were published meanwhile"
    assert upkept.left() == VALUES
    assert upkept.failed_syncs == []


async def test_file_age_starts_at_the_first_check_that_finds_data(upkept):
    upkept.clock.time_ms += 10 * FILE_AGE_MS_MAX
    await upkept.look()
    await upkept.append(batch_of(b"first"))
    await upkept.look()

    assert upkept.files == names(1)


async def test_full_file_is_deleted_regardless_of_age(upkept, monkeypatch):
    monkeypatch.setattr(journal_engine, "JOURNAL_FILE_BYTES", 200)
    await upkept.append(*batches_of(3))
    await upkept.look()

    assert names(1)[0] not in upkept.files
    assert upkept.left() == VALUES


async def test_no_file_is_created_without_rounds(upkept):
    for _ in range(3):
        upkept.clock.time_ms += FILE_AGE_MS_MAX
        await upkept.look()

    assert upkept.files == []


async def test_file_is_kept_until_all_its_data_has_a_version(upkept):
    """Otherwise recovery could not know that the data is committed."""
    upkept.rounds._publisher.state = PublisherState.SCHEDULED  # No timer is set, so no publication starts.
    await upkept.append(*batches_of(2))
    await upkept.look()
    upkept.clock.time_ms += FILE_AGE_MS_MAX
    upkept.upkeep.poll()
    for _ in range(20):
        await asyncio.sleep(0.005)
    assert upkept.files == names(1)
    assert upkept.left() == VALUES[:2]
    upkept.rounds._publisher.state = PublisherState.IDLE
    upkept.rounds._publisher.add([upkept.partition])
    await asyncio.wait([upkept.upkeep._running])

    assert names(1)[0] not in upkept.files
    assert upkept.left() == VALUES[:2]


async def test_stuck_file_does_not_end_later_files_early(upkept):
    await upkept.append(*batches_of(2))
    await upkept.look()
    upkept.clock.time_ms += FILE_AGE_MS_MAX
    upkept.filesystem.fail("remove", path_pattern=f"{JOURNAL}/*", times=2)
    await upkept.look()
    await upkept.append(batch_of(b"more"))
    files = upkept.files
    await upkept.look()
    await upkept.append(batch_of(b"and more"))
    assert upkept.files == files == names(1, 2)

    await upkept.look()

    assert upkept.files == names(2)
    assert upkept.failed_syncs == []
    assert upkept.left() == [*VALUES[:2], b"more", b"and more"]


async def test_failed_sync_is_reported_and_never_retried(upkept):
    await upkept.append(*batches_of(3))
    await upkept.look()
    await upkept.rounds.published()
    upkept.clock.time_ms += FILE_AGE_MS_MAX
    upkept.filesystem.fail("sync_data", path_pattern="*.log")
    await upkept.look()
    upkept.filesystem.clear()
    for _ in range(3):
        upkept.clock.time_ms += FILE_AGE_MS_MAX
        await upkept.look()
    await upkept.upkeep.finish()

    assert len(upkept.failed_syncs) == 1
    assert "commit journal" in upkept.failed_syncs[0]
    assert upkept.filesystem.names("sync", "sync_data", "sync_directory", "remove") == []
    assert upkept.files[:1] == names(1)
    assert upkept.left() == VALUES


async def test_check_during_shutdown_never_loses_data_of_a_stalled_partition(upkept):
    upkept.filesystem.fail("write_at", path_pattern="*/_delta_log/*", times=None)
    await upkept.append(*batches_of(3))

    finishing = asyncio.ensure_future(upkept.upkeep.finish())
    while not finishing.done():
        await asyncio.sleep(0)
        upkept.upkeep.poll()

    assert upkept.left() == VALUES
    await finishing


async def test_shutdown_leaves_no_file_and_complete_tables(upkept):
    await upkept.append(*batches_of(3))
    await upkept.rounds.flush()
    await upkept.upkeep.finish()

    assert upkept.files == []
    with DataDirectory(upkept.filesystem.after_power_cut(), is_journaled=False) as disk:
        partition = disk.open()
        assert (values_of(partition), partition.table.next_offset) == (VALUES, 3)


async def test_shutdown_waits_for_a_running_cleanup(upkept):
    await upkept.append(*batches_of(2))
    upkept.upkeep.poll()
    upkept.clock.time_ms += FILE_AGE_MS_MAX
    upkept.upkeep.poll()
    await upkept.append(batch_of(b"while a file goes"))
    await upkept.rounds.flush()
    await upkept.upkeep.finish()

    assert upkept.files == []
    assert upkept.left() == [*VALUES[:2], b"while a file goes"]


async def test_rounds_continue_during_cleanup(upkept, monkeypatch):
    monkeypatch.setattr(journal_engine, "JOURNAL_FILE_BYTES", 300)
    batches = batches_of(40)
    for batch in batches:
        await upkept.append(batch)
        upkept.upkeep.poll()
    await upkept.rounds.flush()
    await upkept.upkeep.finish()

    assert upkept.files == []
    assert upkept.left() == [b"%020d" % number for number in range(40)]
    assert upkept.failed_syncs == []


# --- stalled partitions -------------------------------------------------------------------------------------------

OTHER = TopicPartition("another", 0)


async def stopped(upkept):
    """Take the partition offline with three unpublished rounds, and return a second, healthy partition."""
    other = upkept.disk.make(OTHER)
    upkept.rounds._publisher.state = PublisherState.SCHEDULED  # No timer is set, so no publication starts.
    await upkept.append(*batches_of(3))
    upkept.partition.fail("another process wrote to the directory")
    upkept.rounds._publisher.state = PublisherState.IDLE
    return other


async def test_offline_partition_is_carried_over_and_the_file_is_deleted(upkept):
    other = await stopped(upkept)
    values = []
    for number in range(1, 4):
        values.append(b"%d" % number * 1_000)
        await upkept.append(batch_of(values[-1]), to=other)
        await upkept.age()

        assert names(number)[0] not in upkept.files
        assert len(upkept.files) == 1
        assert upkept.left() == VALUES
        assert upkept.left(OTHER) == values
    assert upkept.failed_syncs == []


async def test_carried_data_does_not_count_towards_size_or_age(upkept, monkeypatch):
    await stopped(upkept)
    await upkept.age()
    monkeypatch.setattr(journal_engine, "JOURNAL_FILE_BYTES", 200)
    files = upkept.files
    for _ in range(3):
        await upkept.age()

    assert upkept.files == files
    assert upkept.left() == VALUES


async def test_carried_data_is_split_into_several_records(upkept, monkeypatch):
    monkeypatch.setattr(journal_remainder, "CARRYOVER_RECORD_BYTES", 100)
    await stopped(upkept)
    for _ in range(2):
        await upkept.append(batch_of(b"x"), to=upkept.disk.opened[OTHER])
        await upkept.age()

    assert upkept.left() == VALUES


async def test_carried_data_survives_a_power_cut_at_any_step(upkept, monkeypatch):
    """A partial copy must not move the committed end back."""
    monkeypatch.setattr(journal_remainder, "CARRYOVER_RECORD_BYTES", 1)
    await stopped(upkept)
    cuts = []
    keep = upkept.disk.engine.keep

    def keep_and_look(journaled, content):
        cuts.append(upkept.left())
        keep(journaled, content)
        cuts.append(upkept.left())

    monkeypatch.setattr(upkept.disk.engine, "keep", keep_and_look)
    await upkept.age()

    assert cuts == [VALUES] * 6
    assert upkept.left() == VALUES


async def test_unopened_partition_is_carried_over(upkept):
    await upkept.append(*batches_of(3))
    upkept.unopened = [upkept.partition.directory.removeprefix(f"{ROOT}/")]
    await upkept.age()

    assert upkept.files == names(2)
    await upkept.upkeep.finish()
    assert upkept.files == names(3)
    assert upkept.left() == VALUES
    upkept.unopened = []
    await upkept.upkeep.finish()
    assert upkept.files == []


async def test_file_is_kept_while_the_disk_has_no_room_for_the_carryover(upkept):
    await stopped(upkept)
    upkept.filesystem.fail("write_at", path_pattern=f"{JOURNAL}/*", times=1)
    await upkept.age()
    assert upkept.files == names(1)

    await upkept.age()

    assert upkept.files == names(3), "the second file could not be created"
    assert upkept.left() == VALUES
    assert upkept.failed_syncs == []


@pytest.mark.parametrize("kept_before", [1, 2])
async def test_partial_carryover_is_not_repeated_on_retry(upkept, monkeypatch, kept_before):
    monkeypatch.setattr(journal_remainder, "CARRYOVER_RECORD_BYTES", 1)
    other = await stopped(upkept)
    await upkept.append(batch_of(b"b"), to=other)
    kept = []
    keep = upkept.disk.engine.keep

    def keep_until_the_disk_is_full(journaled, content):
        if is_full and len(kept) == kept_before:
            raise OSError(errno.ENOSPC, "no space left")
        keep(journaled, content)
        kept.extend(journaled.partitions)

    is_full = True
    monkeypatch.setattr(upkept.disk.engine, "keep", keep_until_the_disk_is_full)
    await upkept.age()
    assert names(1)[0] in upkept.files
    upkept.unopened = [other.directory.removeprefix(f"{ROOT}/")]  # a second partition stalls before the retry
    is_full = False
    await upkept.look()

    assert names(1)[0] not in upkept.files
    assert len(kept) == len({(part.directory, part.bytes) for part in kept}) == 4, "each once"
    assert (upkept.left(), upkept.left(OTHER)) == (VALUES, [b"b"])


async def test_carryover_is_not_repeated_while_the_file_cannot_be_deleted(upkept):
    await stopped(upkept)
    upkept.filesystem.fail("remove", path_pattern=f"{JOURNAL}/*", times=2)
    sizes = []
    for _ in range(3):
        await upkept.age()
        sizes.append(upkept.disk.engine._journal.size_bytes)

    assert len(set(sizes)) == 1
    assert upkept.files == names(2)
    assert upkept.left() == VALUES


async def test_shutdown_leaves_only_carried_data(upkept):
    other = await stopped(upkept)
    await upkept.append(batch_of(b"b"), to=other)
    await upkept.rounds.flush()
    await upkept.upkeep.finish()

    assert upkept.files == names(2)
    assert (upkept.left(), upkept.left(OTHER)) == (VALUES, [b"b"])
