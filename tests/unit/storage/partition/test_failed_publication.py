"""A version that is durable in the commit journal but cannot be published is retried unchanged.

Plain appends and reads continue in the meantime.
"""

import asyncio

import pytest

from exactlog.core.deltalog.append_conditions import Committed
from exactlog.core.deltalog.commit_journal_format import decode_file_header, print_journal_name
from exactlog.core.model.error_code import ErrorCode
from exactlog.storage.engines.port import PublishFailed, Stored, WriteFailed
from exactlog.storage.partition.partition_log import AppendRejected
from exactlog.testing.fs.failing_filesystem import FailingFilesystem
from tests.support.audits import damage
from tests.support.journal_rounds import find_rounds
from tests.support.partitions import DELTA_LOG, JOURNAL, DataDirectory, batch_of, batches_of, sequenced, values_of

FIRST = f"{DELTA_LOG}/{1:020d}.json"
STORAGE_ERROR = ErrorCode.KAFKA_STORAGE_ERROR


@pytest.fixture
def disk():
    with DataDirectory(FailingFilesystem(), is_journaled=True, checkpoint_interval=1) as disk:
        yield disk


def reject_names(disk, times=1):
    disk.filesystem.fail("link", path_pattern=f"{DELTA_LOG}/*", times=times)


def journaled_documents(disk, version):
    """Yield each copy of a version's commit file in the commit journal. Retries must not add copies."""
    content = disk.filesystem.after_kill().read_file(f"{JOURNAL}/{print_journal_name(1)}")
    for found in find_rounds(content, decode_file_header(content, number=1)):
        for partition in found.round.partitions:
            for commit in partition.commits:
                if commit.version == version:
                    yield bytes(found.content[-commit.size :])


def left(disk):
    """Return the values and the table's next offset that a restart finds after a power cut."""
    with DataDirectory(disk.filesystem.after_power_cut(), is_journaled=True) as again:
        partition = again.open()
        return values_of(partition), partition.table.next_offset


@pytest.fixture
def parked(disk):
    """A partition with three records, whose version could not be published."""
    partition = disk.make()
    disk.commit(partition, *batches_of(3))
    reject_names(disk)
    assert isinstance(disk.publish(partition), PublishFailed)
    return partition


VALUES = [b"%020d" % number for number in range(3)]


def test_committed_data_stays_readable_and_durable_and_appends_continue(disk, parked):
    assert (parked.failure, parked.table.version, parked.has_unpublished) == (None, 0, True)
    assert values_of(parked) == VALUES
    assert left(disk) == (VALUES, 3)

    assert disk.commit(parked, batch_of(b"later")) == 3

    assert left(disk) == ([*VALUES, b"later"], 4)


def test_retry_publishes_the_version_unchanged(disk, parked):
    disk.clock.time_ms += 1_000
    disk.commit(parked, batch_of(b"later"))

    assert disk.publish(parked) == Stored()

    assert (parked.table.version, parked.table.next_offset, parked.has_unpublished) == (1, 3, True)
    assert disk.publish(parked) == Stored()
    assert (parked.table.version, parked.table.next_offset, parked.has_unpublished) == (2, 4, False)
    document = disk.filesystem.read_file(FIRST)
    assert list(journaled_documents(disk, 1)) == [document]
    assert left(disk) == ([*VALUES, b"later"], 4)
    assert f"{1:020d}.checkpoint.json" in disk.filesystem.list_names(DELTA_LOG)


def test_repeated_failures_do_not_change_the_version(disk, parked):
    for operation in ("link", "write_at", "link"):
        disk.filesystem.fail(operation, times=1)
        assert isinstance(disk.publish(parked), PublishFailed | WriteFailed)
        assert left(disk) == (VALUES, 3)

    assert disk.publish(parked) == Stored()

    assert list(journaled_documents(disk, 1)) == [disk.filesystem.read_file(FIRST)]
    assert values_of(parked) == VALUES


def test_operations_that_need_a_version_are_rejected_until_it_is_published(disk, parked):
    rejected = disk.append_conditional(parked, batch_of(b"on terms"), txn_id="mine")
    assert isinstance(rejected.outcome, AppendRejected)
    assert rejected.outcome.error_code is STORAGE_ERROR
    assert "version 1" in rejected.outcome.message
    assert parked.move_log_start(1) is STORAGE_ERROR

    disk.publish(parked)

    disk.move_log_start(parked, 1)
    assert isinstance(disk.commit_conditionally(parked, batch_of(b"on terms"), txn_id="mine"), Committed)


def test_waiting_conditional_append_fails_and_its_retry_gets_the_first_result(disk):
    partition = disk.make()
    reject_names(disk)
    ask, other = (disk.append_conditional(partition, batch_of(b"v"), txn_id=name) for name in ("mine", "other"))
    disk.run_round()

    assert (ask.told, other.told) == (STORAGE_ERROR, STORAGE_ERROR)
    assert (partition.failure, partition.high_watermark) == (None, 2)
    assert left(disk) == ([b"v", b"v"], 2)
    assert disk.publish(partition) == Stored()
    assert disk.commit_conditionally(partition, batch_of(b"v"), txn_id="mine") == ask.outcome
    assert partition.high_watermark == 2


def test_append_queued_during_the_failed_publication_gets_an_error(disk):
    partition = disk.make()
    reject_names(disk)
    first = disk.append_conditional(partition, batch_of(b"first"), txn_id="first")
    round_ = disk.take_round()
    plain = disk.append(partition, batch_of(b"plain"))
    disk.complete_round(round_, disk.engine.commit([write for _, write in round_]))

    assert (first.told, plain.told) == (STORAGE_ERROR, STORAGE_ERROR)
    assert disk.commit(partition, batch_of(b"again")) == 1
    disk.publish(partition)
    disk.publish(partition)
    assert values_of(partition) == [b"first", b"again"]
    assert (partition.table.version, partition.table.next_offset) == (2, 2)


def test_running_group_commit_is_applied_before_the_publication_failure(disk):
    partition = disk.make()
    disk.commit(partition, *batches_of(3))
    reject_names(disk)
    plain = disk.append(partition, batch_of(b"under way"))
    round_, publication = disk.take_round(), partition.take_publication(now_ms=0)
    told = []
    partition.when_published(told.append)
    partition.complete_publication(*disk.engine.commit([publication]), now_ms=0)
    assert told == []
    disk.complete_round(round_, disk.engine.commit([write for _, write in round_]))

    assert (plain.told, told) == (ErrorCode.NONE, [STORAGE_ERROR])
    disk.publish(partition)
    disk.publish(partition)
    assert values_of(partition) == [*VALUES, b"under way"]


def test_publication_waiter_fails_immediately_and_blocks_no_append(disk, parked):
    told = []
    parked.when_published(told.append)

    assert told == [STORAGE_ERROR]
    assert disk.commit(parked, batch_of(b"later")) == 3


async def test_topic_with_an_unpublished_version_can_be_deleted(disk, parked):
    await asyncio.wait_for(parked.retire(), 10)

    assert disk.publish(parked) is None


def test_restart_publishes_the_version(disk, parked):
    disk.restart()

    partition = disk.open()

    assert (partition.table.version, values_of(partition)) == (1, VALUES)
    assert list(journaled_documents(disk, 1)) == [disk.filesystem.read_file(FIRST)]


def test_sweep_writes_no_checkpoint_of_the_preceding_version():
    with DataDirectory(FailingFilesystem(), is_journaled=True) as disk:
        partition = disk.make()
        disk.commit(partition, batch_of(b"removed"))
        disk.move_log_start(partition, 1)
        disk.commit(partition, sequenced(7, 0, b"in the version that waits"))
        reject_names(disk)
        disk.publish(partition)

        partition.sweep_removed(now_ms=disk.clock.now_ms() + partition.settings.file_delete_delay_ms)
        disk.publish(partition)

        assert damage(disk.filesystem.after_kill()) == []
